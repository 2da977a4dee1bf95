"""What a leader keeps in memory of locks: when each lease was renewed, and who waits for which.

Pure: time and rows come from outside. It lasts for one term: the next leader gives every lease its
full ttl again.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Final

from .. import limits
from .interface import Waiter

CHECK_S: Final = 1.0  # how often all leases are looked at, beside when one may run out
ASKS_S: Final = 2.0  # who did not ask for so long waits no more
TRIES_S: Final = 0.5  # so long nobody else is told to try, unless the lock was taken meanwhile

Held = Mapping[bytes, tuple[str, int, bool]]  # the leases of the rows; see state/rows.py, Lease


class Leases:
    """The holders, as one leader heard them in one term."""

    def __init__(self) -> None:
        self._heard: dict[bytes, float] = {}
        # Their drop is in this leader's log. Renewed now, a holder would believe in a lock that is
        # free a moment later.
        self._dropped: set[bytes] = set()
        self.due_s = 0.0  # when `silent` has something to do

    def hear(self, leases: Iterable[bytes], held: Held, now_s: float) -> None:
        """Notes that these holders live. One whose row is still to come counts from when it does,
        and who says that he holds what he does not leaves nothing behind."""
        self._heard |= {each: now_s for each in leases if each in held and not held[each][2]}

    def alive(self, leases: Iterable[bytes], held: Held) -> frozenset[bytes]:
        """Those that hold a lock and may go on with it."""
        return frozenset(
            each
            for each in leases
            if each in held and not held[each][2] and each not in self._dropped
        )

    def silent(self, held: Held, now_s: float, listens_since_s: float) -> list[list[str | bytes]]:
        """Lock and lease of holders that said nothing for their ttl, as DropLocks takes them. Who
        calls this appends the drop in the same turn. Nobody was heard before `listens_since_s`."""
        self._dropped &= held.keys()
        known = self._heard
        self._heard = heard = {lease: known.get(lease, now_s) for lease in held}
        due_s = now_s + CHECK_S
        found: list[bytes] = []
        for lease, (_, ttl_ms, _) in held.items():
            end_s = max(heard[lease], listens_since_s) + ttl_ms / 1000
            if end_s < due_s and lease not in self._dropped:
                if end_s <= now_s and len(found) < limits.TRANSACTION_OPERATIONS:
                    found.append(lease)
                else:
                    due_s = end_s
        self._dropped.update(found)
        self.due_s = due_s
        return [[held[lease][0], lease] for lease in found]


@dataclass(slots=True)
class _Queue:
    """Who waits for one lock: since when, when he asked last, and what he said."""

    waiters: dict[bytes, tuple[float, float, Waiter]] = field(default_factory=dict)
    first: bytes | None = None  # who has waited longest
    told_s: float = -TRIES_S  # when somebody was told to try
    changes: int = 0  # of locks, by then


class Turns:
    """Who waits, by lock, as one leader heard it. Order is a courtesy: only the state gives locks,
    and who does not ask may be quicker."""

    def __init__(self) -> None:
        self._queues: dict[str, _Queue] = {}
        self._tidy_s = 0.0
        self._count = 0

    def ask(
        self,
        waiting: Collection[Waiter],
        is_held: Callable[[str], bool],
        changes: int,
        now_s: float,
    ) -> frozenset[bytes]:
        """Those of them who may try to take their lock now. `changes` is another number when a lock
        was taken or let go since."""
        if waiting and now_s >= self._tidy_s:
            self._forget(now_s)
        for each in waiting:
            self._note(each, now_s)
        return frozenset(
            each.waiter
            for each in waiting
            if not is_held(each.lock) and self._is_next(each, changes, now_s)
        )

    def all(self, now_s: float) -> tuple[Waiter, ...]:
        """Everybody who waits, as he said it last; who has waited longest comes first."""
        self._forget(now_s)
        found = [each for queue in self._queues.values() for each in queue.waiters.values()]
        return tuple(waiter for _, _, waiter in sorted(found, key=lambda each: each[0]))

    def _note(self, asked: Waiter, now_s: float) -> None:
        queue = self._queues.setdefault(asked.lock, _Queue())
        if asked.waiter not in queue.waiters:
            if self._count >= limits.LOCK_WAITERS:
                return  # he may still take what he finds free
            self._count += 1
        since_s = now_s - asked.waited_ms / 1000
        queue.waiters[asked.waiter] = (since_s, now_s, asked)
        if queue.first is None or since_s < queue.waiters[queue.first][0]:
            queue.first = asked.waiter

    def _is_next(self, asked: Waiter, changes: int, now_s: float) -> bool:
        queue = self._queues.setdefault(asked.lock, _Queue())  # `_forget` may have run since `ask`
        if now_s - queue.told_s < TRIES_S and changes == queue.changes:
            return False
        if queue.first is not None and now_s - queue.waiters[queue.first][1] > ASKS_S:
            self._forget(now_s)
            queue = self._queues.setdefault(asked.lock, _Queue())
        if queue.first not in (asked.waiter, None):
            return False
        if queue.waiters.pop(asked.waiter, None):  # when he does not get it, he asks again
            self._count -= 1
        queue.first = _first(queue)
        queue.told_s, queue.changes = now_s, changes
        return True

    def _forget(self, now_s: float) -> None:
        """Leaves out who asks no more."""
        self._tidy_s = now_s + ASKS_S
        for name, queue in list(self._queues.items()):
            queue.waiters = {w: e for w, e in queue.waiters.items() if now_s - e[1] <= ASKS_S}
            queue.first = _first(queue)
            if not queue.waiters and now_s - queue.told_s > ASKS_S:
                del self._queues[name]
        self._count = sum(len(queue.waiters) for queue in self._queues.values())


def _first(queue: _Queue) -> bytes | None:
    return min(queue.waiters, key=lambda waiter: queue.waiters[waiter][0], default=None)
