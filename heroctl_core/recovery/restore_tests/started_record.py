"""The replicated record of a scheduled restore test that has no result yet.

A test needs a second copy of the state, and may exhaust its node's memory. Without this record,
each new leader would find the test still due, start it again and die too. The record is not a
provisional result, because that would raise `restore_test_failed` during every healthy test.
"""

from __future__ import annotations

import logging
from typing import Final

from ...backup.runs.scheduler import UNREACHABLE_AFTER_S
from ...base.clock import DAY_MS
from ...errors import CommandRejected
from ...raft.interface import RaftStatus, Replicator
from ...services.backup_records.backup_records import RestoreTest, Verdict
from ...services.backup_records.backup_store import Backups
from ...services.backup_records.declarations import RESTORE_TESTS, STARTED_TEST
from ...services.backup_records.record_types import StartedTest

log: Final = logging.getLogger("heroctl.restore_test")


def is_interrupted(started: StartedTest, status: RaftStatus, now_ms: int) -> bool:
    """Return whether a node that is not running the test `started` should give it up."""
    if started["member"] == status.member_id:  # This node has restarted.
        return status.leader_id is not None
    if status.role != "leader":
        return False
    if all(member.member_id != started["member"] for member in status.members):
        return True
    if status.silent_s(now_ms).get(started["node"], 0) >= UNREACHABLE_AFTER_S:
        return True
    # The node may have returned with a release that ignores the record.
    return abs(now_ms - started["started_ms"]) > DAY_MS


class StartedTestRecord:
    """One node's access to the record. The methods may wait for a quorum, and raise without one."""

    def __init__(self, replicator: Replicator, backups: Backups) -> None:
        self._replicator = replicator
        self._backups = backups
        self._own: StartedTest | None = None  # The value that this object last tried to write.

    def claim(self, started_ms: int, scheduled_ms: int) -> None:
        """Record that this node starts a test. Raises CommandRejected if another node has."""
        status = self._replicator.status()
        node = next(each.name for each in status.members if each.member_id == status.member_id)
        own = StartedTest(
            member=status.member_id, node=node, started_ms=started_ms, scheduled_ms=scheduled_ms
        )

        def create(stored: StartedTest | None) -> StartedTest:
            if stored is not None:
                raise CommandRejected("conflict", f"{stored['node']} has started a restore test")
            return own

        self._own = own  # The write may take effect even if it raises.
        STARTED_TEST.change(self._backups, create)

    def release(self) -> None:
        """Delete the record if `claim` wrote it. A test without a result is then due again."""
        if (own := self._own) is not None:
            self._delete(own)

    def settle(self) -> bool:
        """Remove the record of a test that no longer runs, and return whether there is none.

        An interrupted test gets an inconclusive result, which delays the next attempt. Call this
        only while this node runs no test.
        """
        if (started := STARTED_TEST.read(self._backups)) is None:
            return True
        if started == self._own:  # Its `release` failed, or its test never began.
            self._delete(started)
        elif is_interrupted(started, self._replicator.status(), self._replicator.clock_ms()):
            # A restarted node may have yet to apply the test's result or the record's deletion.
            self._replicator.read_barrier().result()
            if STARTED_TEST.read(self._backups) == started:
                self._record_interruption(started)
                self._delete(started)
        return STARTED_TEST.read(self._backups) is None

    def _record_interruption(self, started: StartedTest) -> None:
        result = RestoreTest(
            started_ms=started["started_ms"],
            ended_ms=self._replicator.clock_ms(),
            verdict=Verdict.ERROR,
            scheduled_ms=started["scheduled_ms"],
            node=started["node"],
            error=f"node {started['node']} stopped or became unreachable during the test; check "
            "whether it ran out of memory",
        )
        record = RESTORE_TESTS[result.name]
        if record.read(self._backups) is None:
            log.error("the restore test has no result: %s", result.error)
            record.change(self._backups, lambda stored: stored or result)

    def _delete(self, started: StartedTest) -> None:
        if STARTED_TEST.read(self._backups) == started:
            STARTED_TEST.change(self._backups, lambda stored: None if stored == started else stored)
