"""When a node counts as the only one, and what it may upload while its disk is full."""

from __future__ import annotations

from dataclasses import replace
from types import SimpleNamespace

import pytest

from heroctl_core.node.auto_recovery.signing_member import SigningMember
from heroctl_core.node.auto_recovery.start_mark import StartMark
from heroctl_core.node.keys.loading import NodeKeys
from tests.harness.clock import ManualClock
from tests.harness.in_memory.memory_node import KEY
from tests.harness.in_memory.replicator import InMemoryReplicator


@pytest.fixture
def runtime():
    runtime = InMemoryReplicator()
    runtime.is_disk_full = False
    runtime.header = None
    runtime.generations = SimpleNamespace(
        confirmed=True,
        contested=None,
        settings=SimpleNamespace(peers={}),
        directory=SimpleNamespace(header=SimpleNamespace(restore_id=runtime.restore_id)),
    )
    return runtime


@pytest.fixture
def member(runtime):
    conflicts = SimpleNamespace(contest=lambda *_, **__: pytest.fail("it writes to the disk"))
    mark = StartMark(runtime)
    return SigningMember(runtime, conflicts, NodeKeys([KEY], KEY), mark, ManualClock())


def set_status(runtime, **changes):
    status = replace(runtime.status(), **changes)
    runtime.status = lambda: status


def test_node_whose_peers_have_yet_to_join_is_not_the_only_one(runtime, member):
    assert member.is_sole()
    runtime.generations.settings.peers = {"n2": "n2.test:1"}
    assert not member.is_sole()


def test_node_that_another_has_joined_is_not_the_only_one(runtime, member):
    [own] = runtime.status().members
    set_status(runtime, members=(own, replace(own, member_id="11" * 16, name="n2")))
    assert not member.is_sole()


@pytest.mark.parametrize(
    ("is_disk_full", "confirmed", "contested", "may_upload"),
    [
        (True, True, None, True),
        (False, True, None, False),
        (True, False, None, False),
        (True, True, "another node has recovered this cluster", False),
    ],
)
def test_withdrawn_node_uploads_only_to_free_the_disk_of_a_current_generation(
    runtime, member, is_disk_full, confirmed, contested, may_upload
):
    set_status(runtime, members=())
    runtime.is_disk_full = is_disk_full
    runtime.generations.confirmed = confirmed
    runtime.generations.contested = contested
    assert member.describe_cluster() is None
    assert (member.describe_uploader() is not None) is may_upload


def test_node_with_a_full_disk_gives_way_without_writing(runtime, member):
    runtime.is_disk_full = True
    assert member.give_way("0123456789ab-g2-b")


def test_only_a_sole_node_marks_its_sign(runtime, member):
    assert member.describe_cluster().starting_from == 0
    runtime.generations.settings.peers = {"n2": "n2.test:1"}
    assert not member.describe_cluster().is_marked


def test_node_that_restarts_with_its_disk_marks_nothing(runtime):
    runtime.header = runtime.generations.directory.header
    assert StartMark(runtime).read_revision() is None
