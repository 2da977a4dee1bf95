"""Finish the backup work that is due when a sole node closes, or warn that it is unfinished.

A program that opens the node, writes and closes ends before the backup threads have done anything.
Unless `close` waits for them, it never stores another snapshot, and never deletes one.

The existing threads do the work, because Python 3.12 starts none in an `atexit` function. What is
due follows from the backup records, so a close with nothing due sends no request.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final, Protocol

from ...base.threads.cancellation import cancellation_scope
from ...base.threads.deadlines import limit_wait, limit_waits_until
from ...errors import HeroctlError, Interrupted

_POLL_S: Final = 0.005
_READ_TIMEOUT_S: Final = 0.5

log: Final = logging.getLogger("heroctl.backup")


class LocationWork(Protocol):
    """What the backup records show about a destination, or the node's own directory."""

    name: str

    def is_snapshot_missing(self) -> bool:
        """Check whether the last run's snapshot has no good copy here."""

    def is_pass_due(self) -> bool:
        """Check whether retention has yet to follow that snapshot."""


class Rounds:
    """The rounds in which one backup thread does its work. Setting `wakeup` ends its pause."""

    def __init__(self) -> None:
        self.wakeup = threading.Event()
        self.begun = self.completed = 0

    @contextmanager
    def track(self) -> Iterator[None]:
        """Count the block as one round."""
        self.begun += 1
        yield
        self.completed = self.begun


class DueWork:
    """The last work of a closing sole node: the due snapshot, its upload, and then retention."""

    def __init__(self, is_run_due: Callable[[], bool]) -> None:
        self.planner_rounds = Rounds()
        self._is_run_due = is_run_due
        self._locations: dict[LocationWork, Rounds] = {}
        self._is_finishing = False

    def add_location(self, location: LocationWork) -> Rounds:
        """Add a location, and return the rounds of its thread."""
        return self._locations.setdefault(location, Rounds())

    def run_while_finishing(self, task: Callable[[], object]) -> None:
        """Run a task only if `finish` is waiting, and cancel it when that wait ends."""
        with suppress(Interrupted), cancellation_scope(self._raise_unless_finishing):
            task()

    def _raise_unless_finishing(self) -> None:
        if not self._is_finishing:
            raise Interrupted("this node is closing")

    def finish(self, has_time: Callable[[], bool]) -> None:
        """Wait for one attempt at each due step, for as long as `has_time` returns True."""
        try:
            if self._is_run_due():
                _wait_for_new_rounds([self.planner_rounds], has_time)
            self._is_finishing = True  # Until now, the unfinished run would have blocked retention.
            # Progress may have extended the wait beyond the caller's deadline.
            with limit_waits_until(time.monotonic() + max(limit_wait(math.inf), _READ_TIMEOUT_S)):
                due = [e for e in self._locations if e.is_snapshot_missing() or e.is_pass_due()]
            _wait_for_new_rounds([self._locations[each] for each in due], has_time)
        finally:
            self._is_finishing = False

    def list_without_snapshot(self) -> list[str]:
        """Return the locations that have no good copy of the last run's snapshot."""
        with limit_waits_until(time.monotonic() + _READ_TIMEOUT_S):
            return [each.name for each in self._locations if each.is_snapshot_missing()]

    def warn_if_unfinished(self) -> None:
        """Log what is still due, because a short program never raises an alert."""
        # The records must be read even if the time is up.
        try:
            with limit_waits_until(time.monotonic() + _READ_TIMEOUT_S):
                is_missing = any(each.is_snapshot_missing() for each in self._locations)
                is_missing = is_missing or self._is_run_due()
                unfinished = [each.name for each in self._locations if each.is_pass_due()]
        except (HeroctlError, TimeoutError) as error:
            log.warning("this node is closing, and cannot check for due backups: %s", error)
            return
        if is_missing:
            log.warning(
                "this node is closing before its due snapshot is stored intact at every "
                "destination; if this repeats, call cp.backups.run() before closing, or keep the "
                "node open for longer"
            )
        elif unfinished:
            log.warning(
                "this node is closing before retention has finished at %s; if this repeats for "
                "days, keep the node open with socket=True and run heroctl snapshot prune, and "
                "consider a lower backup.retention_days",
                ", ".join(unfinished),
            )


def _wait_for_new_rounds(threads: Sequence[Rounds], has_time: Callable[[], bool]) -> None:
    """Wake the threads, and wait until each has completed a round that began after this call."""
    begun = {rounds: rounds.begun for rounds in threads}
    for rounds in threads:
        rounds.wakeup.set()
    # This polls, because a signal handler may interrupt it, which could leave a lock acquired.
    while any(each.completed <= begun[each] for each in threads) and has_time():
        time.sleep(_POLL_S)
