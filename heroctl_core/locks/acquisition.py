"""One caller's attempts to acquire a lock, or any one of a semaphore's locks.

This module never waits for a turn itself, so that threads and asyncio tasks can share it.
"""

from __future__ import annotations

import logging
import math
import random
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final, Protocol

from .. import limits
from ..base.clock import is_valid_duration_s
from ..base.portable import seconds_since_boot
from ..base.quoting import as_text, escape_surrogates, quote
from ..errors import (
    CommandRejected,
    HeroctlError,
    LockHeld,
    NotApplied,
    OutcomeUnknown,
    Unreachable,
    UsageError,
)
from ..raft.interface import Waiter
from ..state.locks import TTL_MS
from ..state.names import find_name_error, has_hidden_characters
from .lock import Lock

_WITHDRAWAL_TIMEOUT_S: Final = 1.0

log = logging.getLogger("heroctl.locks")


@dataclass(frozen=True, slots=True)
class LockRequest:
    """The validated arguments of `cp.lock`, or of `cp.semaphore` if `limit` is set."""

    name: str
    ttl_s: float = 15.0
    wait_s: float | None = None
    note: str = ""
    strict: bool = True
    reentrant: bool = False
    limit: int | None = None
    timeout_s: float = math.inf  # The longest time for one attempt, and for the release.

    def __post_init__(self) -> None:
        if self.note is None:  # A client has always accepted this.
            object.__setattr__(self, "note", "")
        if not isinstance(self.name, str):
            raise CommandRejected("invalid", f"lock name {quote(self.name)} is not text")
        wait_s = 0 if self.wait_s is None else self.wait_s
        for argument, value in (("ttl_s", self.ttl_s), ("wait_s", wait_s)):
            if not is_valid_duration_s(value):
                raise UsageError(f"{argument} is {quote(value)}, not a number of seconds")
        for argument, flag in (("strict", self.strict), ("reentrant", self.reentrant)):
            if type(flag) is not bool:
                raise UsageError(f"{argument} is {quote(flag)}, not True or False")
        if self.limit is not None:
            check_limit(self.limit)
            check_lock_name("semaphore", self.name)
            check_lock_name("lock", self.lock_names[-1])
        if problem := self._find_option_error():
            noun = "lock" if self.limit is None else "semaphore"
            raise CommandRejected("invalid", f"{noun} {escape_surrogates(self.name)}: {problem}")

    def _find_option_error(self) -> str | None:
        """Return why the TTL or the note is invalid, or None if both are valid.

        The cluster checks these too, but possibly only once the lock is free.
        """
        min_s, max_s = (ms / 1000 for ms in TTL_MS)
        note = self.note
        if not min_s <= self.ttl_s <= max_s:
            return f"ttl_s is {quote(self.ttl_s)}; allowed: {min_s:g} to {max_s:g}"
        if not isinstance(note, str) or has_hidden_characters(note):
            return "note must be text without control or invisible characters"
        if len(note.encode()) > limits.NAME_BYTES:
            return f"note has {len(note.encode())} bytes, the limit is {limits.NAME_BYTES}"
        return None

    @property
    def lock_names(self) -> list[str]:
        """The names of the locks to try: the lock itself, or one for each semaphore slot."""
        if self.limit is None:
            return [self.name]
        return [f"semaphore/{self.name}/{slot + 1}" for slot in range(self.limit)]


def check_limit(limit: object) -> int:
    """Return `limit` if it is a valid number of semaphore slots, or raise UsageError."""
    if type(limit) is not int or not 1 <= limit <= limits.SEMAPHORE_SLOTS:
        raise UsageError(f"limit is {quote(limit)}; allowed: 1 to {limits.SEMAPHORE_SLOTS}")
    return limit


def check_lock_name(noun: str, name: object) -> None:
    """Raise CommandRejected if `name` cannot be the name of a lock, or a part of one."""
    if problem := find_name_error(name):
        raise CommandRejected("invalid", f"{noun} name {as_text(name)[:40]!r} {problem}")


@dataclass(slots=True, eq=False)
class LocalWaiter:
    """A caller's place in the queue of one lock."""

    waiter: bytes
    lock: str
    since_s: float
    notify: Callable[[], object]
    has_turn: bool = False
    was_reported: bool = False

    def to_waiter(self, holder: str, now_s: float) -> Waiter:
        """Return the `Waiter` record that tells the leader how long this caller has waited."""
        return Waiter(self.waiter, self.lock, holder, max(0, int((now_s - self.since_s) * 1000)))


class _Session(Protocol):
    """The parts of `LockSession` that an acquisition uses."""

    holder: str
    is_closed: bool

    def new_waiter_id(self) -> bytes: ...

    def find_lock(self, name: str, owner: object) -> Lock | None: ...

    def try_acquire(self, waiter: LocalWaiter, request: LockRequest, owner: object) -> Lock: ...

    def enqueue(self, waiters: Sequence[LocalWaiter]) -> None: ...

    def dequeue(
        self,
        waiters: Sequence[LocalWaiter],
        *,
        served: LocalWaiter | None = ...,
        timeout_s: float = ...,
    ) -> None: ...


class Acquisition:
    """The state of one call that acquires a lock. Use it from one thread at a time.

    Call `attempt` until it returns a lock or raises. Between attempts, wait until `notify` is
    called, but no longer than `remaining_s`. To stop early, call `cancel`.
    """

    def __init__(
        self,
        session: _Session,
        request: LockRequest,
        owner: object,
        notify: Callable[[], object],
        keep_waiting: Callable[[], bool] = lambda: True,
    ) -> None:
        """Prepare the attempts. `owner` is the calling thread or task."""
        self._session = session
        self._request = request
        self._owner = owner
        self._keep_waiting = keep_waiting
        now_s = seconds_since_boot()
        names = request.lock_names
        self._until_s = math.inf if request.wait_s is None else now_s + request.wait_s
        random.shuffle(names)  # Callers that arrive together should try different slots.
        self._waiters = [LocalWaiter(session.new_waiter_id(), n, now_s, notify) for n in names]
        self._is_queued = False
        self._logged_type: type[HeroctlError] = HeroctlError

    @property
    def remaining_s(self) -> float:
        """The time until the next attempt is due without a notification."""
        if self._session.is_closed or not self._keep_waiting():
            return 0.0
        return max(0.0, min(self._until_s - seconds_since_boot(), threading.TIMEOUT_MAX))

    def attempt(self) -> Lock | None:
        """Try to acquire the lock, and join its queue if that fails and there is time to wait."""
        if not self._is_queued and (nested := self._reenter_or_reject_self_deadlock()) is not None:
            return nested
        try:
            return self._acquire_any_free_lock()
        except (CommandRejected, NotApplied, OutcomeUnknown, Unreachable) as error:
            is_held = error.reason == "conflict"
            # An unreachable address fails immediately, but a node that responded before is expected
            # to return.
            is_permanent = isinstance(error, CommandRejected) or (
                isinstance(error, Unreachable) and not self._is_queued
            )
            if (is_permanent and not is_held) or self.remaining_s <= 0:
                # Wait for the withdrawal, or this caller's next attempt could queue behind it.
                timeout_s = min(self._request.timeout_s, _WITHDRAWAL_TIMEOUT_S)
                self.cancel(timeout_s if is_held else 0.0)
                if is_held:
                    raise LockHeld(error.message, hint=error.hint) from None
                if isinstance(error, OutcomeUnknown):  # The session releases a late grant.
                    name = self._request.name
                    raise NotApplied(f"lock {name} was not acquired: {error.message}") from error
                raise
            # Compare types, because the message may contain a changing duration.
            if not is_held and type(error) is not self._logged_type:
                self._logged_type = type(error)
                log.warning("still waiting for lock %s: %s", self._request.name, error)
        self._is_queued = True
        self._session.enqueue(self._waiters)
        return None

    def cancel(self, timeout_s: float = 0.0) -> None:
        """Stop waiting for the lock. Safe to call more than once.

        This blocks for up to `timeout_s` until the leader has removed the caller from the lock's
        queue.
        """
        if self._is_queued:
            self._is_queued = False
            self._session.dequeue(self._waiters, timeout_s=timeout_s)

    def _reenter_or_reject_self_deadlock(self) -> Lock | None:
        """Return a nested hold if the caller already holds the lock and `reentrant` is set.

        Raises:
            LockHeld: The caller is inside the lock's `with` block and would wait for itself.
        """
        request = self._request
        own = [self._session.find_lock(waiter.lock, self._owner) for waiter in self._waiters]
        if request.reentrant and own[0] is not None:
            return own[0].nest(strict=request.strict)
        noun = "lock" if request.limit is None else "semaphore"
        message = f"{noun} {request.name} is held by {self._session.holder}"
        if all(lock is not None and lock.is_entered for lock in own):
            raise LockHeld(
                f"{message}: the caller is inside its `with` block, and would wait for itself",
                hint="pass reentrant=True to the inner call" if request.limit is None else None,
            )
        if all(own) and request.wait_s is None:  # It may have handed the lock to another thread.
            log.warning("%s: the caller acquired it earlier, and may wait for itself", message)
        return None

    def _acquire_any_free_lock(self) -> Lock:
        request = self._request
        notified = [waiter for waiter in self._waiters if waiter.has_turn]
        for waiter in notified:
            waiter.has_turn = False
        for waiter in notified or self._waiters:
            try:
                lock = self._session.try_acquire(waiter, request, self._owner)
            except CommandRejected as error:
                if error.reason != "conflict" or request.limit is None:
                    raise
                continue
            if self._is_queued:
                self._is_queued = False
                self._session.dequeue(self._waiters, served=waiter if notified else None)
            return lock
        raise CommandRejected(
            "conflict", f"semaphore {request.name} has no free slot (the limit is {request.limit})"
        )
