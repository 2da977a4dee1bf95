"""What a node presents, accepts and stores while it follows a key change."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.base.clock import SystemClock
from heroctl_core.config import model
from heroctl_core.crypto.key_state import KeyState
from heroctl_core.crypto.keys import BackupKey, combine_keys
from heroctl_core.crypto.pem import list_derived_key_ids
from heroctl_core.node.keys.cache import load_key_state, read_key_cache, write_key_cache
from heroctl_core.node.keys.follower import KeyFollower
from heroctl_core.node.keys.loading import NodeKeys
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.health.status import StatusSample
from heroctl_core.raft.interface import RaftStatus
from heroctl_core.raft.network.credentials import PeerCredentials
from heroctl_core.state.machine import StateMachine

FIRST = BackupKey(b"f" * 32)
OLD = BackupKey(b"o" * 32)
NEW = BackupKey(b"n" * 32)
KIT = combine_keys(NEW, [OLD, FIRST])
MEMBER = "127.0.0.1:1"


class Node:
    """A key follower with a host that only remembers the keys that it is given."""

    def __init__(self, directory: DataDirectory, config: model.Config | None = None) -> None:
        self.machine = StateMachine()
        self.last_contact_s = math.inf
        self.keys = NodeKeys([KIT], KIT)
        self.keys.state = load_key_state(directory.path, self.keys.chain, is_backup_key=True)
        self.follower = KeyFollower(self.keys, directory, config, SystemClock())
        self.follower.attach(self)

    def status(self) -> RaftStatus:
        empty = StatusSample.without_node(SystemClock()).value
        return replace(empty, last_contact_s=self.last_contact_s)

    def switch_keys(self, trust: PeerCredentials, key_id: str, voter_key_id: str) -> None:
        self.trust = trust
        self.presented = key_id


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[DataDirectory]:
    with closing(DataDirectory.open(tmp_path / "data", node_name="a", cluster_name="p")) as opened:
        yield opened


def test_empty_node_steps_back_one_key_only_after_a_proof(
    directory: DataDirectory, caplog: pytest.LogCaptureFixture
) -> None:
    node = Node(directory)
    node.follower.adopt(FIRST.key_id, MEMBER)
    node.follower.refresh()
    assert (node.presented, node.trust.also_accepted) == (NEW.key_id, {})
    assert list(node.trust.alternatives) == [OLD.key_id]
    assert read_key_cache(directory.path) is None

    node.follower.adopt(OLD.key_id, MEMBER)
    node.follower.adopt(FIRST.key_id, MEMBER)
    node.follower.refresh()
    assert node.presented == Node(directory).presented == OLD.key_id
    assert f"joining with key {OLD.key_id}" in caplog.text
    assert directory.read_marker("join")  # With this marker, it never forms a cluster.


def test_node_that_was_set_up_by_join_never_steps_back(directory: DataDirectory) -> None:
    write_key_cache(directory.path, KeyState(NEW.key_id, is_tentative=True))
    node = Node(directory)
    node.follower.adopt(OLD.key_id, MEMBER)
    node.follower.refresh()
    assert node.presented == NEW.key_id and not node.trust.alternatives


def test_retiring_builds_tls_contexts_without_the_old_ca(directory: DataDirectory) -> None:
    in_use = KeyState(NEW.key_id, also_accepted=OLD.key_id, api=OLD.key_id)
    write_key_cache(directory.path, in_use)
    backup = model.Backup(encryption_key_file=(directory.path / "unread.key",))
    node = Node(directory, model.Config(tls=model.Tls(auto=True), backup=backup))
    credentials = node.follower.credentials
    assert credentials is not None
    before = credentials.contexts
    assert OLD.key_id in list_derived_key_ids(before.server)

    node.keys.read_record = lambda: replace(in_use, also_accepted="")
    node.last_contact_s = 0.0
    node.follower.refresh()
    for context in (credentials.contexts.server, credentials.contexts.client):
        assert context not in (before.server, before.client)
        assert list(list_derived_key_ids(context)) == [NEW.key_id]


def test_record_that_changes_no_peer_key_closes_no_connection(directory: DataDirectory) -> None:
    installed = KeyState(OLD.key_id)
    write_key_cache(directory.path, installed)
    node = Node(directory)
    before = node.trust
    node.last_contact_s = 0.0
    node.keys.read_record = lambda: installed.with_backup_key(OLD.key_id, [FIRST.key_id])
    node.follower.refresh()
    assert node.keys.state.backup == OLD.key_id and node.trust is before
