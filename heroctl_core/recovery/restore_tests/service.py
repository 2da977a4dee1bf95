"""Start restore tests, on schedule on the leader or manually on any node."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from typing import Final

from ...backup.health.restore_test_history import is_awaiting_readable_destination, is_repeat_due
from ...base.schedule import Schedule
from ...base.threads.deadlines import limit_wait
from ...base.threads.library_threads import create_library_thread
from ...base.threads.starts import start_or_refuse
from ...config.model import Backup
from ...errors import Busy, HeroctlError
from ...raft.interface import Replicator
from ...services.access_control.authorization import OPERATOR, Actor, check_permission
from ...services.backup_records.backup_records import RestoreTest
from ...services.backup_records.backup_store import Backups
from ...services.backup_records.declarations import RESTORE_TESTS
from .runner import RestoreTestRunner, find_due_test_ms
from .started_record import StartedTestRecord

_CLOSE_TIMEOUT_S: Final = 5.0
_RECORD_S: Final = 1.0  # A closing node keeps this time to record that the test has ended.
_POLL_S: Final = 0.1

log: Final = logging.getLogger("heroctl.restore_test")


class RestoreTests:
    """The restore test service of a node.

    It runs one test at a time, in a background thread. All methods are thread-safe.
    """

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        block: Backup | Callable[[], Backup],
        open_drills: Callable[[], RestoreTestRunner],
    ) -> None:
        self._replicator = replicator
        self._backups = backups
        self._block = block
        self._open_runner = open_drills
        self._started_record = StartedTestRecord(replicator, backups)
        self._lock = threading.Lock()
        self._runner: RestoreTestRunner | None = None
        self._thread: threading.Thread | None = None
        self._last_name: str | None = None

    def begin_due(self) -> None:
        """On the leader, start a test if the schedule or an earlier failure calls for one.

        This returns without waiting for the test. On any node, it first records the result of a
        test that was interrupted.
        """
        if self._is_busy or not self._started_record.settle():
            return
        if self._replicator.status().role != "leader":
            return
        block = self._block() if callable(self._block) else self._block
        now_ms = self._replicator.clock_ms()
        scheduled_ms = None
        tests = self._backups.restore_tests()
        archives = self._backups.archives()
        destinations = [storage.name for storage in block.storage]
        if is_awaiting_readable_destination(destinations, archives, tests):
            return
        if block.test_restore.enabled:
            schedule = Schedule(block.test_restore.schedule, block.timezone)
            scheduled_ms = find_due_test_ms(schedule, tests, archives, now_ms, self._backups.runs())
        if scheduled_ms is None and is_repeat_due(destinations, archives, tests, now_ms):
            scheduled_ms = now_ms
        if scheduled_ms is not None:
            self._started_record.claim(now_ms, scheduled_ms)
            self._start_test_thread(now_ms, scheduled_ms=scheduled_ms)

    def start(self, *, actor: Actor = OPERATOR) -> str:
        """Start a restore test on this node, and return the name that `list` shows once it ends.

        Raises:
            Busy: A restore test is already running on this node.
            NodeFault: The node is closed.
        """
        check_permission(actor, "write", "backup", RESTORE_TESTS.prefix)
        self._join_finished_test()
        now_ms = self._replicator.clock_ms()
        self._start_test_thread(now_ms, by=actor.name)
        return RestoreTest.name_of(now_ms)

    def list(self, *, actor: Actor = OPERATOR) -> list[RestoreTest]:
        """List the finished restore tests, newest first. Raise NoLeader until the state loads."""
        check_permission(actor, "list", "backup", RESTORE_TESTS.prefix)
        self._backups._require_complete_state()
        return self._backups.restore_tests()

    def close(self) -> None:
        """Stop any running test, which gets no verdict, and wait up to five seconds for it."""
        runner = self._runner
        thread = self._thread
        deadline_s = time.monotonic() + limit_wait(_CLOSE_TIMEOUT_S + _RECORD_S) - _RECORD_S
        if runner and thread and thread.is_alive():
            runner.close()
        while runner and thread and thread.is_alive() and time.monotonic() < deadline_s:
            thread.join(_POLL_S)
            # Repeat the call, because the work that it stops may only just be starting.
            runner.close()
        if self._is_busy:  # Otherwise the thread has done this.
            self._release_started_record()

    @property
    def _is_busy(self) -> bool:
        return self._thread is not None and self._thread.is_alive()

    @property
    def _running_name(self) -> str | None:
        return self._last_name if self._is_busy else None

    def _join_finished_test(self) -> None:
        """Let the last test's thread exit, because a caller that has seen its result is faster."""
        with self._lock:
            thread = self._thread
            name = self._running_name
        if thread and name and RESTORE_TESTS[name].read(self._backups) is not None:
            thread.join(limit_wait(_CLOSE_TIMEOUT_S))

    def _start_test_thread(
        self, started_ms: int, *, scheduled_ms: int | None = None, by: str | None = None
    ) -> None:
        with self._lock:
            if self._is_busy:
                raise Busy(
                    "a restore test is in progress on this node",
                    hint="wait until it has ended, then see its result: heroctl backup test",
                )
            self._runner = self._open_runner()
            self._last_name = RestoreTest.name_of(started_ms)
            arguments = (self._runner, started_ms, scheduled_ms, by)
            self._thread = create_library_thread(
                self._run_test, args=arguments, name="heroctl-restore-test"
            )
            start_or_refuse(self._thread)

    def _run_test(
        self, runner: RestoreTestRunner, started_ms: int, scheduled_ms: int | None, by: str | None
    ) -> None:
        try:
            runner.run(started_ms, scheduled_ms, by)
        except HeroctlError as error:  # The test is started again as long as it is due.
            log.warning("the restore test could not be recorded: %s", error)
        self._release_started_record()

    def _release_started_record(self) -> None:
        try:
            self._started_record.release()
        except HeroctlError as error:  # A later call of `begin_due` settles the record.
            log.warning("could not record that the restore test has ended: %s", error)
