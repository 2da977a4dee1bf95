"""The restore tests as people meet them: by schedule on the leader, by hand on any node."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from typing import Final

from ..backup.restore_test_history import is_repeat_due
from ..base.deprecation import warn_renamed
from ..base.schedule import Schedule
from ..catalogue.access_control.authorization import OPERATOR, Actor, check_right
from ..catalogue.backup_records import RestoreTest
from ..catalogue.backups import TESTS, Backups
from ..config.model import Backup
from ..errors import Busy, HeroctlError
from ..raft.interface import Replicator
from .restore_test_runner import Drills, due_ms

_CLOSE_S: Final = 5.0
_POLL_S: Final = 0.1

log: Final = logging.getLogger("heroctl.restore_test")


class RestoreTests:
    """Begins a test at a time, in a thread of its own. Any thread."""

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        block: Backup,
        open_drills: Callable[[], Drills],
    ) -> None:
        self._replicator = replicator
        self._backups = backups
        self._block = block
        self._open_drills = open_drills
        self._lock = threading.Lock()
        self._drills: Drills | None = None
        self._thread: threading.Thread | None = None

    def begin_due(self) -> None:
        """On the leader, begin a test if the schedule or an earlier failure calls for one."""
        if self._replicator.status().role != "leader" or self._is_busy:
            return
        block, now_ms, scheduled_ms = self._block, self._replicator.clock_ms(), None
        tests, archives = self._backups.restore_tests(), self._backups.archives()
        if block.test_restore.enabled:
            schedule = Schedule(block.test_restore.schedule, block.timezone)
            scheduled_ms = due_ms(schedule, tests, archives, now_ms)
        destinations = [each.name for each in block.storage]
        if scheduled_ms is None and is_repeat_due(destinations, archives, tests, now_ms):
            scheduled_ms = now_ms
        if scheduled_ms is not None:
            self._begin(now_ms, scheduled_ms=scheduled_ms)

    def look(self) -> None:
        """Call `begin_due`. This name is deprecated."""
        warn_renamed("restore_tests.look()", "restore_tests.begin_due()")
        self.begin_due()

    def ask(self, *, actor: Actor = OPERATOR) -> str:
        """The name of the test that begins now on this node, at once; `list` has it once it has
        ended. Busy while one runs, CommandRejected denied."""
        check_right(actor, "write", "backup", TESTS)
        now_ms = self._replicator.clock_ms()
        self._begin(now_ms, by=actor.name)
        return RestoreTest.name_of(now_ms)

    def list(self, *, actor: Actor = OPERATOR) -> list[RestoreTest]:
        """All that the cluster remembers, the newest first, at once. CommandRejected denied."""
        check_right(actor, "list", "backup", TESTS)
        return self._backups.restore_tests()

    def close(self) -> None:
        """Returns when nothing is under way any more; what was has no verdict."""
        drills, thread, until_s = self._drills, self._thread, time.monotonic() + _CLOSE_S
        while drills and thread and thread.is_alive() and time.monotonic() < until_s:
            drills.close()  # again and again: what it ends may only begin now
            thread.join(_POLL_S)

    @property
    def _is_busy(self) -> bool:
        return self._thread is not None and self._thread.is_alive()

    def _begin(
        self, started_ms: int, *, scheduled_ms: int | None = None, by: str | None = None
    ) -> None:
        with self._lock:
            if self._is_busy:
                raise Busy(
                    "a restore test is under way on this node",
                    hint="see heroctl backup test --history when it has ended",
                )
            self._drills = self._open_drills()
            work = (self._drills, started_ms, scheduled_ms, by)
            self._thread = threading.Thread(
                target=_test, args=work, name="heroctl-restore-test", daemon=True
            )
            self._thread.start()


def _test(drills: Drills, started_ms: int, scheduled_ms: int | None, by: str | None) -> None:
    try:
        drills.run(started_ms, scheduled_ms, by)
    except HeroctlError as error:  # it begins anew while it is due
        log.warning("the restore test is not on record: %s", error)
