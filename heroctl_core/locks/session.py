"""The locks that one process holds or waits for: one thread renews all of them with one message.

It needs no node of its own: a `Service` may be in this process or at the other end of HTTP.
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

from ..base.clock import awake_s, is_seconds
from ..base.files import tell_of_forks
from ..base.quoting import quote
from ..errors import (
    CommandRejected,
    HeroctlError,
    NotApplied,
    OutcomeUnknown,
    Unreachable,
    UsageError,
)
from ..raft.interface import Renewal, Waiter
from .lock import RENEWALS, Lock

ASK_S: Final = 1.0  # who waits says so this often
_LEASE_BYTES: Final = 16
_RELEASE_S: Final = 6.0
_HOPELESS: Final = (CommandRejected, Unreachable)

log = logging.getLogger("heroctl.locks")


class Service(Protocol):
    """What gives locks. `look_s`: how often `changes` is worth a look."""

    look_s: float

    def take(
        self, name: str, lease: bytes, holder: str, ttl_s: float, note: str, request_id: bytes
    ) -> int:
        """The fence of a lock that is now held. CommandRejected conflict, which names the holder;
        other errors as of every write."""

    def renew(self, leases: Mapping[bytes, str], waiting: Collection[Waiter]) -> Future[Renewal]:
        """See Replicator.renew; with the name of each lease's lock."""

    def release(self, name: str, lease: bytes) -> Future[Any]:
        """Done when the lock is free."""

    def new_request_id(self) -> bytes: ...

    def changes(self) -> int:
        """Another number once a lock was seen to come or go."""


class _Queued:
    """Somebody who waits in this process."""

    def __init__(self, lock: str, holder: str) -> None:
        self.waiter, self.lock, self.holder = os.urandom(_LEASE_BYTES), lock, holder
        self.since_s = awake_s()
        self.turn = threading.Event()

    def said(self, now_s: float) -> Waiter:
        waited_ms = int((now_s - self.since_s) * 1000)
        return Waiter(self.waiter, self.lock, self.holder, max(0, waited_ms))


class Session:
    """All locks of one process. Any thread; the thread of its own begins with the first lock."""

    def __init__(self, service: Service, holder: str) -> None:
        """`holder` says to people who this is."""
        self._service, self._holder = service, holder
        self._lock = threading.Lock()
        self._held: dict[bytes, Lock] = {}
        self._queue: dict[bytes, _Queued] = {}
        self._wake = threading.Event()
        self._wakes_s = -math.inf  # when the thread looks again by itself
        self._asked_s = -math.inf  # when somebody who waits was last spoken for
        self._thread: threading.Thread | None = None
        self._is_closed = False
        tell_of_forks(self)

    def take(
        self,
        name: str,
        *,
        ttl_s: float = 15.0,
        wait_s: float | None = None,
        note: str = "",
        goes_on: Callable[[], bool] = lambda: True,
    ) -> Lock:
        """The lock, as soon as it is free and those who waited longer had their turn. See
        ControlPlane.lock; who waits gives up when `goes_on` says no, and `wake` was called."""
        if not isinstance(name, str):
            raise CommandRejected("invalid", f"lock name {quote(name)} is not text")
        for argument, given in (("ttl_s", ttl_s), ("wait_s", 0 if wait_s is None else wait_s)):
            if not is_seconds(given):
                raise UsageError(f"{argument} is {quote(given)}, not a number of seconds")
        until_s = math.inf if wait_s is None else awake_s() + wait_s
        queued, told = None, HeroctlError
        try:
            while True:
                try:
                    return self._attempt(name, ttl_s, note)
                except (CommandRejected, NotApplied, OutcomeUnknown, Unreachable) as error:
                    left_s, is_held = until_s - awake_s(), error.reason == "conflict"
                    # A wrong address is no reason to wait; a node that was there comes back.
                    is_hopeless = isinstance(error, CommandRejected if queued else _HOPELESS)
                    if is_hopeless and not is_held:
                        raise
                    if left_s <= 0 or self._is_closed or not goes_on():
                        raise
                    if not is_held and type(error) is not told:
                        told = type(error)  # its message may count seconds
                        log.warning("still waiting for lock %s: %s", name, error)
                queued = queued or self._enqueue(name)
                if goes_on() and not self._is_closed:  # looked at last: `wake` is not missed
                    queued.turn.wait(min(left_s, threading.TIMEOUT_MAX))
                queued.turn.clear()
        finally:
            if queued:
                self._queue.pop(queued.waiter, None)

    def wake(self) -> None:
        """Lets everybody who waits look whether he still wants to."""
        with self._lock:
            queued = list(self._queue.values())
        for each in queued:
            each.turn.set()

    def close(self) -> None:
        """Ends the renewals. Locks that are still held are lost, and free after their ttl: what
        their holders have begun may not be over."""
        self._is_closed = True
        with self._lock:
            held, self._held = list(self._held.values()), {}
        for lock in held:
            lock.lose("this process has closed its control plane")
        self.wake()
        self._wake.set()
        if self._thread is not None and self._thread is not threading.current_thread():
            self._thread.join()

    def leave_to_parent(self) -> None:
        """See files.tell_of_forks."""
        held, self._held, self._queue = self._held, {}, {}
        self._lock, self._thread = threading.Lock(), None
        for lock in held.values():
            lock.leave_to_parent()

    def _attempt(self, name: str, ttl_s: float, note: str) -> Lock:
        """The lock, by one lease and one request. Its time counts from the first sending: an answer
        that comes later than that is worth nothing."""
        lease, request_id = os.urandom(_LEASE_BYTES), self._service.new_request_id()
        lock = Lock(name, lease, ttl_s, awake_s(), self._give_back)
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
                    self._abandon(lock)
                raise
        with self._lock:
            if lock.is_held and not self._is_closed:  # after `close` nobody renews it
                self._held[lease] = lock
                self._look_at(lock.renew_s)
                return lock
        self._abandon(lock)
        if self._is_closed:
            raise UsageError("this control plane is closed")
        raise NotApplied(f"lock {name} was given too late to be held: the cluster is slow")

    def _abandon(self, lock: Lock) -> None:
        """Frees what nobody renews; without success it is free after its ttl."""
        with suppress(HeroctlError):
            self._service.release(lock.name, lock.lease)

    def _give_back(self, lock: Lock) -> None:
        with self._lock:
            self._held.pop(lock.lease, None)
        with suppress(HeroctlError, TimeoutError):  # then it is free after its ttl
            self._service.release(lock.name, lock.lease).result(_RELEASE_S)

    def _enqueue(self, name: str) -> _Queued:
        queued = _Queued(name, self._holder)
        with self._lock:
            self._queue[queued.waiter] = queued
            self._asked_s = -math.inf
            self._look_at(-math.inf)
        return queued

    def _look_at(self, due_s: float) -> None:
        """Has the thread look at that time, or sooner. Most locks are given back before that, and
        wake nobody."""
        if self._thread is None:
            self._thread = threading.Thread(target=self._run, name="heroctl-locks", daemon=True)
            self._thread.start()
        elif due_s < self._wakes_s:
            self._wake.set()

    # -- its thread

    def _run(self) -> None:
        changes = self._service.changes()
        while not self._is_closed:
            with self._lock:
                now_s, queued = awake_s(), list(self._queue.values())
                held = [lock for lock in self._held.values() if lock.is_held]
                if queued and (seen := self._service.changes()) != changes:
                    changes, self._asked_s = seen, -math.inf
                due_s = min([lock.renew_s for lock in held], default=math.inf)
                if queued:
                    due_s = min(due_s, self._asked_s + ASK_S)
                if due_s <= now_s:
                    due_s, self._asked_s = now_s, now_s
                # When a lock is lost somebody may wait for that.
                ends_s = min([lock.until_s for lock in held], default=math.inf)
                looks_s = now_s + self._service.look_s if queued else math.inf
                self._wakes_s = min(due_s, ends_s, looks_s)
            if due_s == now_s:
                self._ask(held, queued, now_s)
            else:
                self._wake.wait(min(self._wakes_s - now_s, threading.TIMEOUT_MAX))
                self._wake.clear()

    def _ask(self, held: Sequence[Lock], queued: Sequence[_Queued], now_s: float) -> None:
        """Sends one message for all, and does not wait for the answer: during an election the next
        one may be quicker."""
        for lock in held:
            lock.renew_s = now_s + lock.ttl_s / RENEWALS
        leases = {lock.lease: lock.name for lock in held}
        try:
            asked = self._service.renew(leases, [each.said(now_s) for each in queued])
        except HeroctlError as error:
            log.info("locks could not be renewed: %s", error)
            return
        asked.add_done_callback(partial(self._answered, held, now_s))

    def _answered(self, held: Sequence[Lock], sent_s: float, asked: Future[Renewal]) -> None:
        if asked.cancelled():  # the service was closed
            return
        if (error := asked.exception()) is not None:
            log.info("locks could not be renewed: %s", error)
            if isinstance(error, CommandRejected):  # nobody's turn will come: each try says why
                self.wake()
            return
        renewal = asked.result()
        for lock in held:
            if lock.lease in renewal.alive:
                lock.renewed(sent_s)
            else:
                lock.lose("it was taken away, as heroctl lock break does")
        for waiter in renewal.may_try:
            if (queued := self._queue.get(waiter)) is not None:
                queued.turn.set()
