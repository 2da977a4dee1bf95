"""Tests of what a member with `recover` uploads when it does not lead, and of its final state."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.backup.continuous.final_upload import FinalProgress
from heroctl_core.backup.continuous.member_uploads import MemberUploads
from heroctl_core.raft.interface import Mode
from heroctl_core.state.journal import Journal
from tests.harness.backups.continuous_node import (
    ContinuousNode,
    put,
    read_fingerprints,
    store_first_backup,
)


@pytest.fixture
def node(tmp_path: Path) -> ContinuousNode:
    return ContinuousNode(tmp_path)


def run_without_quorum(node: ContinuousNode, **changes: Any) -> bool:
    """Run the node as a follower that has lost its quorum, and return whether it uploads."""
    replicator = node.node.replicator
    status = replace(replicator.status(), **{"role": "follower", "mode": Mode.READ_ONLY} | changes)
    before = [listed.name for listed in node.changes["near"].list()]
    node.spool.drop(lambda _: True)
    node.begin(MemberUploads(replicator))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(replicator, "status", lambda: status)
        node.advance()
    return [listed.name for listed in node.changes["near"].list()] != before


def test_changes_may_overlap_those_of_the_leader(node: ContinuousNode, tmp_path: Path) -> None:
    store_first_backup(node)
    put(node, "c")
    node.advance()
    put(node, "d")
    assert run_without_quorum(node)
    expected = read_fingerprints(node.node.replicator.machine.view())
    assert node.restore_fingerprints("near", tmp_path) == expected


@pytest.mark.parametrize(
    "changes",
    [
        {"mode": Mode.NORMAL},
        {"last_contact_s": 61.0},
        {"fencing": "contested"},
        {"fencing": "unconfirmed"},
        {"fencing": "suspended"},
        {"diverged": "its state differs"},
    ],
    ids=str,
)
def test_other_followers_upload_nothing(node: ContinuousNode, changes: dict[str, Any]) -> None:
    store_first_backup(node)
    put(node, "c")
    assert not run_without_quorum(node, **changes)


def test_nothing_is_uploaded_without_a_snapshot(node: ContinuousNode) -> None:
    put(node, "a")
    assert not run_without_quorum(node)


def test_nothing_is_uploaded_after_a_gap(node: ContinuousNode) -> None:
    store_first_backup(node)
    put(node, "c")
    machine = node.node.replicator.machine
    machine.journal = Journal(machine.revision)  # It has received a Raft snapshot.
    put(node, "d")
    assert not run_without_quorum(node)


def test_nothing_is_uploaded_beside_another_history(node: ContinuousNode, tmp_path: Path) -> None:
    (tmp_path / "clone").mkdir()
    clone = ContinuousNode(tmp_path / "clone")
    store_first_backup(node)
    store_first_backup(clone)
    put(clone, "x", "y", "z")
    clone.advance()
    node.changes["near"]._objects.update(clone.changes["near"]._objects)
    put(node, "c")
    assert not run_without_quorum(node)


def test_final_revision_needs_every_write_and_no_unconfirmed_upload(node: ContinuousNode) -> None:
    put(node, "a", "b")
    machine = node.node.replicator.machine
    last = machine.revision

    def find(near: int, far: int, newest: int) -> int | None:
        return FinalProgress({"near": near, "far": far}, newest).find_final_revision(
            machine.journal
        )

    assert find(last, last + 2, newest=last + 2) == last + 2
    assert find(last, last, newest=last + 2) is None
    assert find(last, last - 1, newest=last) is None
    assert find(last, 0, newest=last) is None
