"""Track the locks that a process holds or waits for, and renew them all with one message.

The process does not have to be a node: its `LockService` can be local or reached over HTTP.
"""

from __future__ import annotations

import logging
import math
import os
import threading
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from functools import partial
from typing import Any, Final, Protocol

from ..base.clock import is_seconds, seconds_since_boot
from ..base.files import register_fork_cleanup
from ..base.quoting import quote
from ..errors import (
    CommandRejected,
    HeroctlError,
    LockHeld,
    NotApplied,
    OutcomeUnknown,
    Unreachable,
    UsageError,
)
from ..raft.interface import Renewal, Waiter
from .lock import RENEWALS_PER_TTL, Lock

WAITER_REPORT_INTERVAL_S: Final = 1.0  # How often waiters report to the leader.
_LEASE_BYTES: Final = 16
_RELEASE_TIMEOUT_S: Final = 6.0
_PERMANENT_ERRORS: Final = (CommandRejected, Unreachable)

log = logging.getLogger("heroctl.locks")


class LockService(Protocol):
    """The backend that grants locks. `poll_interval_s` is how often to poll `count_changes`."""

    poll_interval_s: float

    def take(
        self, name: str, lease: bytes, holder: str, ttl_s: float, note: str, request_id: bytes
    ) -> int:
        """Try once to acquire a lock, and return its fencing token.

        If the lock is held, this raises a CommandRejected conflict that names the holder. Otherwise
        it fails like any other write.
        """

    def renew(self, leases: Mapping[bytes, str], waiting: Collection[Waiter]) -> Future[Renewal]:
        """Renew `leases`, which maps lease ids to lock names; see `Replicator.renew_leases`."""

    def release(self, name: str, lease: bytes) -> Future[Any]:
        """Release a lock, and return a future that completes when it is free."""

    def new_request_id(self) -> bytes: ...

    def count_changes(self) -> int:
        """Return a counter that changes whenever a lock is seen to be acquired or released."""


class _LocalWaiter:
    """A caller in this process that is waiting for a lock."""

    def __init__(self, lock: str, holder: str) -> None:
        self.waiter, self.lock, self.holder = os.urandom(_LEASE_BYTES), lock, holder
        self.since_s = seconds_since_boot()
        self.turn = threading.Event()

    def to_waiter(self, now_s: float) -> Waiter:
        waited_ms = int((now_s - self.since_s) * 1000)
        return Waiter(self.waiter, self.lock, self.holder, max(0, waited_ms))


class LockSession:
    """All locks of one process. Thread-safe. The renewal thread starts with the first lock."""

    def __init__(self, service: LockService, holder: str) -> None:
        """Create a session. `holder` is a human-readable description of this process."""
        self._service, self._holder = service, holder
        self._lock = threading.Lock()
        self._held: dict[bytes, Lock] = {}
        self._queue: dict[bytes, _LocalWaiter] = {}
        self._wake = threading.Event()
        self._next_wakeup_s = -math.inf  # When the thread next wakes up by itself.
        self._reported_s = -math.inf  # When the waiters were last reported to the leader.
        self._thread: threading.Thread | None = None
        self._is_closed = False
        register_fork_cleanup(self)

    def acquire(
        self,
        name: str,
        *,
        ttl_s: float = 15.0,
        wait_s: float | None = None,
        note: str = "",
        keep_waiting: Callable[[], bool] = lambda: True,
    ) -> Lock:
        """Acquire a lock once it is free and all earlier waiters have had their turn.

        See `ControlPlane.lock` for the arguments. To cancel the wait, make `keep_waiting` return
        False and call `wake`.
        """
        if not isinstance(name, str):
            raise CommandRejected("invalid", f"lock name {quote(name)} is not text")
        for argument, value in (("ttl_s", ttl_s), ("wait_s", 0 if wait_s is None else wait_s)):
            if not is_seconds(value):
                raise UsageError(f"{argument} is {quote(value)}, not a number of seconds")
        until_s = math.inf if wait_s is None else seconds_since_boot() + wait_s
        queued, logged_type = None, HeroctlError
        try:
            while True:
                try:
                    return self._try_acquire(name, ttl_s, note)
                except (CommandRejected, NotApplied, OutcomeUnknown, Unreachable) as error:
                    left_s, is_held = until_s - seconds_since_boot(), error.reason == "conflict"
                    # An unreachable address fails immediately, but a node that responded before is
                    # expected to return.
                    is_permanent = isinstance(
                        error, CommandRejected if queued else _PERMANENT_ERRORS
                    )
                    if is_permanent and not is_held:
                        raise
                    if left_s <= 0 or self._is_closed or not keep_waiting():
                        if is_held:
                            raise LockHeld(error.message, hint=error.hint) from None
                        raise
                    if not is_held and type(error) is not logged_type:
                        # Compare types, because the message may contain a changing duration.
                        logged_type = type(error)
                        log.warning("still waiting for lock %s: %s", name, error)
                queued = queued or self._enqueue_waiter(name)
                # Check this last, so that a call of `wake` is not missed.
                if keep_waiting() and not self._is_closed:
                    queued.turn.wait(min(left_s, threading.TIMEOUT_MAX))
                queued.turn.clear()
        finally:
            if queued:
                self._queue.pop(queued.waiter, None)

    def wake(self) -> None:
        """Wake all waiters, so that each checks whether it should keep waiting."""
        with self._lock:
            queued = list(self._queue.values())
        for waiter in queued:
            waiter.turn.set()

    def close(self) -> None:
        """Stop renewing, and mark the held locks as lost.

        They are not released but expire after their TTL, because their holders may still be
        working.
        """
        self._is_closed = True
        with self._lock:
            held, self._held = list(self._held.values()), {}
        for lock in held:
            lock.lose("this process has closed its control plane")
        self.wake()
        self._wake.set()
        if self._thread is not None and self._thread is not threading.current_thread():
            self._thread.join()

    def reset_after_fork(self) -> None:
        """Drop all locks and waiters in the child of a fork."""
        held, self._held, self._queue = self._held, {}, {}
        self._lock, self._thread = threading.Lock(), None
        for lock in held.values():
            lock.reset_after_fork()

    def _try_acquire(self, name: str, ttl_s: float, note: str) -> Lock:
        """Try to acquire the lock with a single lease and request id.

        The TTL counts from the first request, so a response that arrives after it is useless.
        """
        lease, request_id = os.urandom(_LEASE_BYTES), self._service.new_request_id()
        lock = Lock(name, lease, ttl_s, seconds_since_boot(), self._release)
        may_be_held = False
        while True:
            try:
                lock.fence = self._service.take(name, lease, self._holder, ttl_s, note, request_id)
                break
            except HeroctlError as error:
                is_unknown = isinstance(error, OutcomeUnknown)
                may_be_held |= is_unknown
                if is_unknown and lock.is_held:
                    continue
                if may_be_held:
                    self._abandon_lock(lock)
                raise
        with self._lock:
            if lock.is_held and not self._is_closed:  # After `close`, nothing would renew it.
                self._held[lease] = lock
                self._schedule_wakeup(lock.renew_s)
                return lock
        self._abandon_lock(lock)
        if self._is_closed:
            raise UsageError("this control plane is closed")
        raise NotApplied(f"lock {name} was granted too late to be used: the cluster is slow")

    def _abandon_lock(self, lock: Lock) -> None:
        """Release a lock that will not be renewed. If that fails, it expires after its TTL."""
        with suppress(HeroctlError):
            self._service.release(lock.name, lock.lease)

    def _release(self, lock: Lock) -> None:
        with self._lock:
            self._held.pop(lock.lease, None)
        with suppress(HeroctlError, TimeoutError):  # On failure, the lock expires after its TTL.
            self._service.release(lock.name, lock.lease).result(_RELEASE_TIMEOUT_S)

    def _enqueue_waiter(self, name: str) -> _LocalWaiter:
        queued = _LocalWaiter(name, self._holder)
        with self._lock:
            self._queue[queued.waiter] = queued
            self._reported_s = -math.inf
            self._schedule_wakeup(-math.inf)
        return queued

    def _schedule_wakeup(self, due_s: float) -> None:
        """Make the renewal thread wake up by `due_s`, starting it if necessary.

        Most locks are released before their first renewal, and never wake the thread.
        """
        if self._thread is None:
            self._thread = threading.Thread(
                target=self._run_renewals, name="heroctl-locks", daemon=True
            )
            self._thread.start()
        elif due_s < self._next_wakeup_s:
            self._wake.set()

    # The methods below run on the renewal thread.

    def _run_renewals(self) -> None:
        changes = self._service.count_changes()
        while not self._is_closed:
            with self._lock:
                now_s, queued = seconds_since_boot(), list(self._queue.values())
                held = [lock for lock in self._held.values() if lock.is_held]
                if queued and (seen := self._service.count_changes()) != changes:
                    changes, self._reported_s = seen, -math.inf
                due_s = min([lock.renew_s for lock in held], default=math.inf)
                if queued:
                    due_s = min(due_s, self._reported_s + WAITER_REPORT_INTERVAL_S)
                if due_s <= now_s:
                    due_s, self._reported_s = now_s, now_s
                # Also wake up when a lock expires, because a caller may be waiting on `lost`.
                expiry_s = min([lock.until_s for lock in held], default=math.inf)
                poll_s = now_s + self._service.poll_interval_s if queued else math.inf
                self._next_wakeup_s = min(due_s, expiry_s, poll_s)
            if due_s == now_s:
                self._send_renewal(held, queued, now_s)
            else:
                self._wake.wait(min(self._next_wakeup_s - now_s, threading.TIMEOUT_MAX))
                self._wake.clear()

    def _send_renewal(
        self, held: Sequence[Lock], queued: Sequence[_LocalWaiter], now_s: float
    ) -> None:
        """Send one renewal for all locks and waiters, without waiting for the response.

        During a leader election, the next renewal may complete sooner than this one.
        """
        for lock in held:
            lock.renew_s = now_s + lock.ttl_s / RENEWALS_PER_TTL
        leases = {lock.lease: lock.name for lock in held}
        try:
            response = self._service.renew(leases, [waiter.to_waiter(now_s) for waiter in queued])
        except HeroctlError as error:
            log.info("locks could not be renewed: %s", error)
            return
        response.add_done_callback(partial(self._handle_renewal, held, now_s))

    def _handle_renewal(
        self, held: Sequence[Lock], sent_s: float, response: Future[Renewal]
    ) -> None:
        if response.cancelled():  # The service was closed.
            return
        if (error := response.exception()) is not None:
            log.info("locks could not be renewed: %s", error)
            # No waiter will get a turn; each one's next attempt reports why.
            if isinstance(error, CommandRejected):
                self.wake()
            return
        renewal = response.result()
        for lock in held:
            if lock.lease in renewal.alive:
                lock.confirm_renewal(sent_s)
            else:
                lock.lose("it was revoked, for example by heroctl lock break")
        for waiter in renewal.may_try:
            if (queued := self._queue.get(waiter)) is not None:
                queued.turn.set()
