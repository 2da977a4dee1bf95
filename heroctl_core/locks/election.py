"""Leader election: run a function in one process at a time, while it holds a lock."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable
from typing import Final, Self

from ..base.blocking_handles import BlockingHandle
from ..base.hosts import is_reloader_parent
from ..base.logged_errors import redact_exception
from ..base.threads.forks import detect_fork
from ..base.threads.library_threads import create_library_thread, join_threads
from ..base.threads.starts import start_or_refuse
from ..errors import HeroctlError, NotFound, UsageError
from ..values.rows import HeldLock
from .acquisition import LockRequest, check_lock_name
from .lock import Lock
from .session import LockSession
from .shutdown import StoppingWork

_PAUSE_S: Final = 1.0  # A pause after the work ends gives another process a chance.

log = logging.getLogger("heroctl.locks")


class Election(BlockingHandle):
    """This process's candidacy in a leader election. Leaving its `with` block closes it.

    A background thread waits for the lock and runs the work while it holds it. When the work ends
    or the lock is lost, the thread waits for the lock again.
    """

    def __init__(
        self,
        session: LockSession,
        name: str,
        work: Callable[[Lock], object],
        *,
        ttl_s: float = 15.0,
        note: str = "",
        get_lock: Callable[[str], HeldLock] | None = None,
    ) -> None:
        self._request = LockRequest(name, ttl_s, note=note)
        self._get_lock = get_lock
        check_lock_name("lock", name)
        if session.is_closed:
            raise UsageError("this control plane is closed")
        self._session = session
        self._name = name
        self._work = work
        self._closed = threading.Event()
        self._fork_count = detect_fork()
        self._lock: Lock | None = None
        self._is_working = False
        self._takeover_s = math.inf  # After closing: when another process may take over.
        self._thread = create_library_thread(self._run_candidacy, name=f"heroctl-elect-{name}")
        start_or_refuse(self._thread)

    def __repr__(self) -> str:
        state = "leader" if self.is_leader else "candidate" if self._is_open() else "closed"
        return f"<Election {self._name}, {state}>"

    @property
    def is_leader(self) -> bool:
        """Whether this process leads, judged by the local clock. Never blocks."""
        return (lock := self._lock) is not None and lock.is_held

    def leader(self) -> HeldLock | None:
        """Return the leader's lock, with its `holder` and `note`, or None if there is no leader.

        Raises:
            NotApplied: The cluster has no leader or no quorum.
        """
        if self._get_lock is None:
            raise UsageError("only an election that cp.elect created can look up its leader")
        try:
            return self._get_lock(self._name)
        except NotFound:
            return None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _abandon(self) -> None:
        self.close()

    def _stop_running_again(self) -> None:
        """End the candidacy, but let running work keep its lock until it returns."""
        self._closed.set()
        self._session.wake()

    def _withdraw_candidacy(self) -> None:
        self._closed.set()
        if (lock := self._lock) is not None:
            self._takeover_s = min(self._takeover_s, time.monotonic() + lock.ttl_s)
            lock.lose("the election was closed")
        self._session.wake()

    def close(self) -> None:
        """Withdraw from the election. Idempotent.

        Running work loses its lock, and `lock.lost` is set. This blocks until the work has ended,
        but no longer than until another process may take over.
        """
        if detect_fork() != self._fork_count:  # The candidacy is the parent's.
            return
        self._withdraw_candidacy()
        join_threads([self._thread], self._takeover_s - time.monotonic())

    def _describe_work(self) -> StoppingWork:
        """Return the work for a shutdown. It has no grace period, as only `lock.lost` ends it."""
        return StoppingWork(self, lambda: [self._thread] if self._is_working else [])

    def _run_candidacy(self) -> None:
        while self._is_open():
            try:
                lock = self._session.acquire_request(self._request, keep_waiting=self._is_open)
                try:
                    self._lock = lock
                    self._is_working = True
                    if self._is_open():
                        log.info("elected for %s with fencing token %s", self._name, lock.fence)
                        self._work(lock)
                finally:
                    self._is_working = False
                    lock.release()
            except HeroctlError as error:
                if self._is_open():
                    log.warning("the work of election %s ended: %s", self._name, error)
            except BaseException as error:  # It is user code, and may succeed in another process.
                log.exception(
                    "the work of election %s failed", self._name, exc_info=redact_exception(error)
                )
            self._lock = None
            self._closed.wait(_PAUSE_S)

    def _is_open(self) -> bool:
        return not (self._closed.is_set() or is_reloader_parent())
