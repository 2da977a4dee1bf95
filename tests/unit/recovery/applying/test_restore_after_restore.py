"""Tests for restoring over an earlier restore or on a node that was leaving."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.errors import RecoveryError
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.raft.members.membership import MemberSpec
from heroctl_core.recovery.facts import RestoreOptions
from tests.harness.backups.restores import build_plan, files_of, restore
from tests.harness.backups.stopped_nodes import CLUSTER, VOTERS, StoppedNode, job


def test_repeated_forced_restore_is_refused(node: StoppedNode, archive: Path) -> None:
    forced = RestoreOptions(force_bootstrap=True)
    restore(archive, node.local(), forced)
    node.write(job("after", 1))
    before = files_of(node.path)
    with pytest.raises(RecoveryError, match=r"was restored here at .* as generation 2") as caught:
        restore(archive, node.local(), forced)
    assert "without --force-bootstrap" in str(caught.value.hint)
    assert files_of(node.path) == before
    assert restore(archive, node.local()).plan.generation == 3


def test_restore_over_an_unconfirmed_one_keeps_its_fence(node: StoppedNode, archive: Path) -> None:
    restore(archive, node.local())
    report = restore(archive, node.local())
    assert report.plan.generation == 3
    assert report.plan.parent.voters >= set(list(VOTERS)[1:])
    assert (report.plan.present.known_term, report.plan.present.known_index) == (1, 6)


def test_restore_over_a_confirmed_one_fences_its_members(node: StoppedNode, archive: Path) -> None:
    report = restore(archive, node.local())
    folder = DataDirectory.open_existing(node.path)
    folder.record_departures(((list(VOTERS)[1], report.plan.restore_id),))
    folder.close()
    again = restore(archive, node.local())
    assert again.plan.parent.voters == {folder.member_id}


def test_restore_clears_contested_and_frozen_markers(node: StoppedNode, archive: Path) -> None:
    folder = DataDirectory.open_existing(node.path)
    folder.write_marker("contested", {"reason": "another one serves"})
    folder.write_marker("frozen", {"reason": "restore"})
    folder.close()
    restore(archive, node.local())
    folder = DataDirectory.open_existing(node.path)
    assert (folder.read_marker("contested"), folder.read_marker("frozen")) == (None, None)
    folder.close()


def test_restore_finishes_an_interrupted_leave_first(node: StoppedNode, archive: Path) -> None:
    folder = DataDirectory.open_existing(node.path)
    left = {"generation": 2, "restore_id": "elsewhere", "member_id": folder.member_id}
    folder.write_marker("left", left)
    folder.close()
    restore(archive, node.local())
    again = DataDirectory.open(node.path, node_name="node-1", cluster_name=CLUSTER)
    again.close()
    assert again.header is not None
    assert again.header.origin == "restore"
    assert again.member_id != folder.member_id
    assert len(list((node.path / "quarantine").iterdir())) == 1


def test_learners_of_the_old_generation_are_not_fenced(node: StoppedNode, archive: Path) -> None:
    folder = DataDirectory.open_existing(node.path)
    assert folder.header is not None
    learner = MemberSpec("node-4", "127.0.0.1:7104", voter=False)
    grown = folder.header.members.with_member("4" * 32, learner)
    log = RaftLog.open(folder.generation_directory / "log")
    log.append(b"\x02" + grown.encode(), log.last_index + 1, 1)
    log.sync()
    log.close()
    folder.close()
    plan = build_plan(archive, node.local())
    assert "4" * 32 in plan.present.members.members
    assert plan.parent.members.keys() == plan.present.members.voters
    assert "on node-4, then: sudo systemctl start heroctl-server" in plan.next_steps
