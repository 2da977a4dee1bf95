"""Tests for the record that keeps an interrupted restore test from being repeated immediately."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from threading import Event
from typing import cast

import pytest

from heroctl_core.backup.runs.scheduling import RETEST_MS
from heroctl_core.base.clock import DAY_MS
from heroctl_core.config.model import Backup, RestoreTest, Storage
from heroctl_core.errors import CommandRejected, NodeFault
from heroctl_core.raft.interface import Member
from heroctl_core.recovery.restore_tests import service as restore_tests
from heroctl_core.recovery.restore_tests.runner import RestoreTestRunner
from heroctl_core.recovery.restore_tests.service import RestoreTests
from heroctl_core.recovery.restore_tests.started_record import StartedTestRecord, is_interrupted
from heroctl_core.services.backup_records import backup_records
from heroctl_core.services.backup_records.backup_records import Archive, Copy, CopyState, Verdict
from heroctl_core.services.backup_records.declarations import RESTORE_TESTS, STARTED_TEST
from heroctl_core.services.backup_records.record_types import StartedTest
from tests.harness.in_memory.memory_node import MemoryNode
from tests.harness.polling import DEADLINE_S

OTHER = Member("other-id", "other", "", voter=True, connected=True, heard_s=0.0)


class HeldRunner:
    """A restore test that runs until it is closed, and then has no verdict."""

    def __init__(self) -> None:
        self.closed = Event()

    def run(self, *_: object) -> None:
        self.closed.wait(DEADLINE_S)
        raise NodeFault("this node is stopping")

    def close(self) -> None:
        self.closed.set()


@pytest.fixture
def node(tmp_path: Path) -> MemoryNode:
    """A leader on which a scheduled test is due."""
    node = MemoryNode(tmp_path)
    copy = Copy(CopyState.OK, 1, verified_ms=1)
    archive = Archive("a", "c", 1, 1, 1, 1, "ab", copies={"far": copy})
    node.backups._change_archive("a", lambda _: archive)
    return node


def open_service(node: MemoryNode, runner: HeldRunner | None = None) -> RestoreTests:
    block = Backup(storage=(Storage("local", "far"),), test_restore=RestoreTest(enabled=True))
    return RestoreTests(
        node.replicator,
        node.backups,
        block,
        lambda: cast(RestoreTestRunner, runner or HeldRunner()),
    )


def leave_record(node: MemoryNode) -> int:
    """Leave the record as a node does that is killed during a test, and return the test's start."""
    now_ms = node.replicator.clock_ms()
    StartedTestRecord(node.replicator, node.backups).claim(now_ms, now_ms)
    return now_ms


def test_clean_stop_leaves_the_test_due(node: MemoryNode) -> None:
    for _ in range(2):
        service = open_service(node)
        service.begin_due()
        assert service._is_busy
        assert STARTED_TEST.read(node.backups) is not None
        service.close()
        assert STARTED_TEST.read(node.backups) is None
        assert not node.backups.restore_tests()


def test_clean_stop_deletes_the_record_of_a_test_that_hangs(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(restore_tests, "_CLOSE_TIMEOUT_S", 0.0)
    runner = HeldRunner()
    service = open_service(node, runner)
    service.begin_due()
    service.close()
    assert STARTED_TEST.read(node.backups) is None
    runner.close()


def test_restarted_node_records_an_inconclusive_test_and_backs_off(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    started_ms = leave_record(node)
    service = open_service(node)
    service.begin_due()
    [test] = node.backups.restore_tests()
    assert (test.started_ms, test.verdict) == (started_ms, Verdict.ERROR)
    assert "memory" in str(test.error)
    assert not service._is_busy

    monkeypatch.setattr(node.replicator, "clock_ms", lambda: test.ended_ms + RETEST_MS[0])
    service.begin_due()
    assert service._is_busy
    service.close()


def test_result_that_was_stored_before_the_crash_is_kept(node: MemoryNode) -> None:
    started_ms = leave_record(node)
    passed = backup_records.RestoreTest(started_ms, started_ms, Verdict.PASSED)
    RESTORE_TESTS[passed.name].write(node.backups, passed)
    open_service(node).begin_due()
    assert node.backups.restore_tests() == [passed]
    assert STARTED_TEST.read(node.backups) is None


def test_claim_whose_test_never_began_gets_no_result(node: MemoryNode) -> None:
    record = StartedTestRecord(node.replicator, node.backups)
    record.claim(1, 1)
    assert record.settle()
    assert not node.backups.restore_tests()


def test_leader_starts_no_test_while_another_node_runs_one(
    node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    status = node.replicator.status()
    status = replace(status, members=(*status.members, OTHER))
    monkeypatch.setattr(node.replicator, "status", lambda: status)
    now_ms = node.replicator.clock_ms()
    started = StartedTest(member="other-id", node="other", started_ms=now_ms, scheduled_ms=now_ms)
    STARTED_TEST.write(node.backups, started)
    service = open_service(node)
    service.begin_due()
    assert not service._is_busy
    assert not node.backups.restore_tests()
    with pytest.raises(CommandRejected):
        leave_record(node)


@pytest.mark.parametrize(
    ("role", "member", "age_ms", "expected"),
    [
        ("leader", OTHER, DAY_MS, False),
        ("leader", OTHER, DAY_MS + 1, True),
        ("leader", OTHER, -DAY_MS - 1, True),
        ("leader", replace(OTHER, connected=False, heard_s=19.0), 0, False),
        ("leader", replace(OTHER, connected=False, heard_s=20.0), 0, True),
        ("follower", replace(OTHER, connected=False, heard_s=20.0), 0, False),
        # The node was replaced, or the state was restored on other machines.
        ("leader", replace(OTHER, member_id="new-id"), 0, True),
    ],
)
def test_leader_gives_up_the_test_of_a_lost_node(
    node: MemoryNode, role: str, member: Member, age_ms: int, *, expected: bool
) -> None:
    status = replace(node.replicator.status(), role=role, members=(member,))
    started = StartedTest(member="other-id", node="other", started_ms=2 * DAY_MS, scheduled_ms=1)
    assert is_interrupted(started, status, 2 * DAY_MS + age_ms) is expected
