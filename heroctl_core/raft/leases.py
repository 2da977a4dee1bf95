"""The leader's in-memory record of lease renewals and lock waiters.

This module is pure: time and state are passed in. The record lasts for one term, and the next
leader gives every lease its full TTL again.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from .. import limits
from .interface import Waiter

SCAN_INTERVAL_S: Final = 1.0  # Interval between scans of all leases, unless one expires sooner.
WAITER_TIMEOUT_S: Final = 2.0  # A waiter that has not polled for this long is dropped.
# Head start for a notified waiter: no other is notified for this long, unless locks change.
HEAD_START_S: Final = 0.5

# The leases in the state machine; see `Lease` in state/rows.py.
HeldLeases = Mapping[bytes, tuple[str, int, bool]]


class LeaseTracker:
    """The last renewal time of each lease, as seen by one leader in one term."""

    def __init__(self) -> None:
        self._renewed_at_s: dict[bytes, float] = {}
        # Leases whose expiry is already in this leader's log. Renewing one would let its holder
        # rely on a lock that is about to be released.
        self._dropped: set[bytes] = set()
        self.next_check_s = 0.0  # When `collect_expired` must run next.

    def record_renewals(self, leases: Iterable[bytes], held: HeldLeases, now_s: float) -> None:
        """Record that the holders of `leases` are alive.

        Unknown leases are ignored, so false claims use no memory. A lease that is not applied yet
        starts its TTL when it appears in the state.
        """
        self._renewed_at_s |= {
            lease: now_s for lease in leases if lease in held and not held[lease][2]
        }

    def filter_valid_leases(self, leases: Iterable[bytes], held: HeldLeases) -> frozenset[bytes]:
        """Return those of `leases` that hold a lock and may keep it."""
        return frozenset(
            lease
            for lease in leases
            if lease in held and not held[lease][2] and lease not in self._dropped
        )

    def collect_expired(
        self, held: HeldLeases, now_s: float, listening_since_s: float
    ) -> list[list[str | bytes]]:
        """Return [lock, lease] for each expired lease, in the format of DropLocks.

        The caller must append the DropLocks command in the same iteration. No TTL starts before
        `listening_since_s`, because the leader could not receive renewals earlier.
        """
        self._dropped &= held.keys()
        previous = self._renewed_at_s
        self._renewed_at_s = renewed_at_s = {lease: previous.get(lease, now_s) for lease in held}
        due_s = now_s + SCAN_INTERVAL_S
        expired: list[bytes] = []
        for lease, (_, ttl_ms, _) in held.items():
            end_s = max(renewed_at_s[lease], listening_since_s) + ttl_ms / 1000
            if end_s < due_s and lease not in self._dropped:
                if end_s <= now_s and len(expired) < limits.TRANSACTION_OPERATIONS:
                    expired.append(lease)
                else:
                    due_s = end_s
        self._dropped.update(expired)
        self.next_check_s = due_s
        return [[held[lease][0], lease] for lease in expired]


@dataclass(slots=True)
class _WaitQueue:
    """The waiters for one lock, each as (waiting since, last poll, last request)."""

    waiters: dict[bytes, tuple[float, float, Waiter]] = field(default_factory=dict)
    first: bytes | None = None  # The longest waiter.
    notified_s: float = -HEAD_START_S  # When a waiter was last told to try.
    changes: int = 0  # The state's lock change counter at that time.


class LockWaitQueues:
    """The leader's queues of waiters, by lock name.

    Ordering is best effort: only the state machine grants locks, and a client that does not queue
    may be faster.
    """

    def __init__(self) -> None:
        self._queues: dict[str, _WaitQueue] = {}
        self._next_cleanup_s = 0.0
        self._count = 0

    def poll_waiters(
        self,
        waiting: Collection[Waiter],
        is_held: Callable[[str], bool],
        changes: int,
        now_s: float,
    ) -> frozenset[bytes]:
        """Record a poll from each waiter and return those that may try to acquire now.

        `changes` is a counter that changes whenever a lock is acquired or released.
        """
        if waiting and now_s >= self._next_cleanup_s:
            self._drop_stale_waiters(now_s)
        for request in waiting:
            self._record_waiter(request, now_s)
        return frozenset(
            request.waiter
            for request in waiting
            if not is_held(request.lock) and self._dequeue_if_next(request, changes, now_s)
        )

    def list_waiters(self, now_s: float) -> tuple[Waiter, ...]:
        """Return the last request of every waiter, longest waiter first."""
        self._drop_stale_waiters(now_s)
        entries = [entry for queue in self._queues.values() for entry in queue.waiters.values()]
        return tuple(waiter for _, _, waiter in sorted(entries, key=lambda entry: entry[0]))

    def _record_waiter(self, request: Waiter, now_s: float) -> None:
        queue = self._queues.setdefault(request.lock, _WaitQueue())
        if request.waiter not in queue.waiters:
            if self._count >= limits.LOCK_WAITERS:
                return  # An untracked waiter can still acquire a free lock.
            self._count += 1
        since_s = now_s - request.waited_ms / 1000
        queue.waiters[request.waiter] = (since_s, now_s, request)
        if queue.first is None or since_s < queue.waiters[queue.first][0]:
            queue.first = request.waiter

    def _dequeue_if_next(self, request: Waiter, changes: int, now_s: float) -> bool:
        # `_drop_stale_waiters` may have removed the queue during this poll.
        queue = self._queues.setdefault(request.lock, _WaitQueue())
        if now_s - queue.notified_s < HEAD_START_S and changes == queue.changes:
            return False
        if queue.first is not None and now_s - queue.waiters[queue.first][1] > WAITER_TIMEOUT_S:
            self._drop_stale_waiters(now_s)
            queue = self._queues.setdefault(request.lock, _WaitQueue())
        if queue.first not in (request.waiter, None):
            return False
        if queue.waiters.pop(request.waiter, None):  # A waiter that fails to acquire polls again.
            self._count -= 1
        queue.first = _find_longest_waiter(queue)
        queue.notified_s, queue.changes = now_s, changes
        return True

    def _drop_stale_waiters(self, now_s: float) -> None:
        """Remove the waiters that have stopped polling."""
        self._next_cleanup_s = now_s + WAITER_TIMEOUT_S
        for name, queue in list(self._queues.items()):
            queue.waiters = {
                w: e for w, e in queue.waiters.items() if now_s - e[1] <= WAITER_TIMEOUT_S
            }
            queue.first = _find_longest_waiter(queue)
            if not queue.waiters and now_s - queue.notified_s > WAITER_TIMEOUT_S:
                del self._queues[name]
        self._count = sum(len(queue.waiters) for queue in self._queues.values())


def _find_longest_waiter(queue: _WaitQueue) -> bytes | None:
    return min(queue.waiters, key=lambda waiter: queue.waiters[waiter][0], default=None)
