"""Restores over a restore, or on a node that was leaving: who is fenced, what still counts."""

from __future__ import annotations

from pathlib import Path

import pytest
from restores import files_of, planned, restore
from stopped_nodes import CLUSTER, VOTERS, StoppedNode, job

from heroctl_core.errors import RecoveryError
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.raft.members.membership import MemberSpec
from heroctl_core.recovery.facts import RestoreOptions


def test_forced_restore_runs_once(node: StoppedNode, archive: Path) -> None:
    """The second forced restore of the same archive is an error that explains itself and changes
    nothing; another archive, or a plain restore, goes on."""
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
    """A second restore before the old peers came back still fences them, not only itself."""
    restore(archive, node.local())
    report = restore(archive, node.local())
    assert report.plan.generation == 3
    assert report.plan.parent.voters >= set(list(VOTERS)[1:])
    assert (report.plan.present.known_term, report.plan.present.known_index) == (1, 6)


def test_restore_over_a_confirmed_one_fences_its_members(node: StoppedNode, archive: Path) -> None:
    """Once a majority of the old voters has left, the restored generation itself is the parent."""
    report = restore(archive, node.local())
    folder = DataDirectory.open_existing(node.path)
    folder.record_departures(((list(VOTERS)[1], report.plan.restore_id),))
    folder.close()
    again = restore(archive, node.local())
    assert again.plan.parent.voters == {folder.member_id}


def test_marks_of_the_old_generation_do_not_count_in_the_new(
    node: StoppedNode, archive: Path
) -> None:
    """A contested or frozen node that is restored serves again."""
    folder = DataDirectory.open_existing(node.path)
    folder.write_marker("contested", {"reason": "another one serves"})
    folder.write_marker("frozen", {"reason": "restore"})
    folder.close()
    restore(archive, node.local())
    folder = DataDirectory.open_existing(node.path)
    assert (folder.read_marker("contested"), folder.read_marker("frozen")) == (None, None)
    folder.close()


def test_restore_on_a_node_that_was_leaving(node: StoppedNode, archive: Path) -> None:
    """A node that was killed while it left its generation finishes that first: it never votes
    there again, and the restored generation is not put away at its next start."""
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
    """Only who could vote can go on without us."""
    folder = DataDirectory.open_existing(node.path)
    assert folder.header is not None
    learner = MemberSpec("node-4", "127.0.0.1:7104", voter=False)
    grown = folder.header.members.with_member("4" * 32, learner)
    log = RaftLog.open(folder.generation_directory / "log")
    log.append(b"\x02" + grown.encode(), log.last_index + 1, 1)
    log.sync()
    log.close()
    folder.close()
    plan = planned(archive, node.local())
    assert "4" * 32 in plan.present.members.members
    assert plan.parent.members.keys() == plan.present.members.voters
    assert "on node-4, then: sudo systemctl start heroctl-server" in plan.next_steps
