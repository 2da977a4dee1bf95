"""Work that one process at a time does, for as long as it holds a lock."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable, Sequence
from typing import Final

from ..base.quoting import as_text
from ..errors import CommandRejected, HeroctlError
from ..state.names import name_fault
from .lock import Lock
from .session import Session

_PAUSE_S: Final = 1.0  # after work that ended, so that another process has its turn

log = logging.getLogger("heroctl.locks")


class Election:
    """A candidacy: a thread that waits for a lock, does the work while it has it, and waits anew
    when the work has ended or the lock is lost."""

    def __init__(self, session: Session, name: str, work: Callable[[Lock], object]) -> None:
        if fault := name_fault(name):  # nobody could ever take it
            raise CommandRejected("invalid", f"lock name {as_text(name)[:40]!r} {fault}")
        self._session, self._name, self._work = session, name, work
        self._ended = threading.Event()
        self._lock: Lock | None = None
        self._over_s = math.inf  # once it is closed: when another process may begin
        self._thread = threading.Thread(target=self._run, name=f"heroctl-elect-{name}", daemon=True)
        self._thread.start()

    def _stand_down(self) -> None:
        self._ended.set()
        if (lock := self._lock) is not None:
            self._over_s = min(self._over_s, time.monotonic() + lock.ttl_s)
            lock.lose("the election was closed")
        self._session.wake()

    def close(self) -> None:
        """Stands no more. Work that is under way loses its lock, `lost` is set, and this returns
        when it has ended, at the latest when another process may begin. Idempotent."""
        self._stand_down()
        if self._thread is not threading.current_thread():
            left_s = max(0.0, self._over_s - time.monotonic())
            self._thread.join(min(left_s, threading.TIMEOUT_MAX))

    def _run(self) -> None:
        while not self._ended.is_set():
            try:
                with self._session.take(self._name, goes_on=self._goes_on) as lock:
                    self._lock = lock
                    if self._goes_on():
                        log.info("elected for %s, fence %s", self._name, lock.fence)
                        self._work(lock)
            except HeroctlError as error:
                if self._goes_on():
                    log.warning("work of %s ended: %s", self._name, error)
            except BaseException:  # of somebody's code: another process may be luckier
                log.exception("work of %s failed", self._name)
            self._lock = None
            self._ended.wait(_PAUSE_S)

    def _goes_on(self) -> bool:
        return not self._ended.is_set()


def close_all(elections: Sequence[Election]) -> None:
    """Closes them at the same time, so that nobody waits for the work of one after the other."""
    for election in elections:
        election._stand_down()
    for election in elections:
        election.close()
