"""Admission control: which caller's request starts next, and which requests are refused.

A request is refused only before it has started, so a refused write has had no effect.
"""

from __future__ import annotations

import asyncio
import time
from collections import deque
from collections.abc import Callable
from dataclasses import field
from typing import Final

from ...base.deferred import dataclass
from ...errors import Overloaded

MAX_WAIT_S: Final = 0.7  # A client tries another node after a silent second.
_SLICE_S: Final = (0.01, 0.1)  # The least and the most work before the sockets are read again.
_RATE_WINDOW_S: Final = (0.25, 2.0)  # The shortest and the longest time for measuring a rate.
# Even a refusal costs CPU time, so Retry-After lets clients return only as fast as they are served,
# or at this rate if that is more.
_RETURNS_PER_S: Final = 200
_RETRY_AFTER_MAX_S: Final = 10


Job = Callable[[Overloaded | None], object]  # Called once: with None to start, or with the refusal.


@dataclass(slots=True)
class _Backlog:
    """The waiting jobs of one caller, and how many have started since `since_s`."""

    since_s: float
    started: float = 0.0
    rate_per_s: float = 0.0
    next_return_s: float = 0.0
    jobs: deque[Job] = field(default_factory=deque)

    def estimate_capacity(self, wait_s: float, now_s: float) -> float:
        """Return how many jobs would start within `wait_s` at the recent rate."""
        elapsed_s = now_s - self.since_s
        if elapsed_s < _RATE_WINDOW_S[0]:
            return len(self.jobs) if wait_s else 0
        self.rate_per_s = self.started / elapsed_s
        if elapsed_s > _RATE_WINDOW_S[1]:
            self.since_s = now_s - elapsed_s / 2
            self.started = self.started / 2
        return self.rate_per_s * wait_s

    def schedule_return(self, now_s: float) -> int:
        """Return the Retry-After of the next refusal, which grows with the number of clients."""
        next_s = max(self.next_return_s, now_s + 1) + 1 / max(_RETURNS_PER_S, self.rate_per_s)
        self.next_return_s = min(next_s, now_s + _RETRY_AFTER_MAX_S + 0.5)
        return int(self.next_return_s - now_s)


class FairQueue:
    """Starts the jobs of all callers in turn. Use it only on the server's event loop.

    A job that continues after it has started occupies slots through `hold` and `release`. When all
    `slots` are held, only a caller that holds none may start a job, on one of a few spare slots.

    The callers with waiting jobs share `burst` places equally. A caller may have more jobs waiting
    if they are likely to start within `max_wait_s`, so expensive work is refused sooner.
    """

    def __init__(
        self,
        slots: int,
        burst: int,
        max_wait_s: float = MAX_WAIT_S,
        clock: Callable[[], float] = time.monotonic,
    ) -> None:
        self.slots = slots
        self.burst = burst
        self._max_wait_s = max_wait_s
        self._clock = clock
        self._backlogs: dict[str, _Backlog] = {}  # The caller whose turn is next comes first.
        self._held: dict[str, int] = {}
        self._held_count = 0
        self._left_s = _SLICE_S[0]  # The unused part of the current slice.
        self._is_scheduled = False

    @property
    def max_slots(self) -> int:
        """The number of slots, including the spare ones."""
        return self.slots + self.slots // 32 + 1

    @property
    def has_backlog(self) -> bool:
        return bool(self._backlogs)

    def submit(self, caller: str, job: Job) -> None:
        """Start `job` now or in its caller's turn, or refuse it."""
        if not self._backlogs and self._left_s > 0 and self._has_slot(caller):
            self._start(job)
            return
        if (backlog := self._backlogs.get(caller)) is None:
            backlog = self._backlogs[caller] = _Backlog(self._clock())
        backlog.jobs.append(job)
        self._refuse_excess(caller, backlog)
        self._schedule_slice()

    def reserve_slot(self, caller: str) -> asyncio.Future[None]:
        """Return a future for one slot, which may fail with Overloaded. Always call `free_slot`."""
        turn = asyncio.get_running_loop().create_future()

        def grant_slot(refusal: Overloaded | None) -> None:
            if turn.cancelled():
                return
            if refusal is None:
                self.hold(caller)
                turn.set_result(None)
            else:
                turn.set_exception(refusal)

        self.submit(caller, grant_slot)
        return turn

    def free_slot(self, caller: str, turn: asyncio.Future[None]) -> None:
        """Release a slot from `reserve_slot`, or stop waiting for it."""
        turn.cancel()
        if not turn.cancelled() and turn.exception() is None:
            self.release(caller)

    def hold(self, caller: str, count: int = 1) -> None:
        """Occupy `count` slots for a job that has started."""
        self._held[caller] = self._held.get(caller, 0) + count
        self._held_count += count

    def release(self, caller: str, count: int = 1) -> None:
        """Free the slots of a job that has finished."""
        self.hold(caller, -count)
        if not self._held[caller]:
            del self._held[caller]
        self._schedule_slice()

    def _has_slot(self, caller: str) -> bool:
        if self._held_count < self.slots:
            return True
        return caller not in self._held and self._held_count < self.max_slots

    def _start(self, job: Job) -> None:
        started_s = self._clock()
        job(None)
        self._left_s -= self._clock() - started_s

    def _schedule_slice(self) -> None:
        if self._backlogs and not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._run_slice, self._clock())

    def _run_slice(self, scheduled_s: float) -> None:
        # Work gets three times as long as reading and refusing took, so a flood cannot starve it.
        self._left_s = min(max(_SLICE_S[0], 3 * (self._clock() - scheduled_s)), _SLICE_S[1])
        self._is_scheduled = False
        while (caller := next(filter(self._has_slot, self._backlogs), None)) is not None:
            if self._left_s <= 0:
                self._schedule_slice()
                break
            backlog = self._backlogs.pop(caller)
            job = backlog.jobs.popleft()
            backlog.started += 1
            if backlog.jobs:
                self._backlogs[caller] = backlog
            self._start(job)
        for caller, backlog in list(self._backlogs.items()):
            self._refuse_excess(caller, backlog)

    def _refuse_excess(self, caller: str, backlog: _Backlog) -> None:
        """Refuse the caller's newest jobs, until the rest are within its share."""
        share = self.burst // len(self._backlogs)
        now_s = self._clock()
        capacity = int(max(1, share, backlog.estimate_capacity(self._max_wait_s, now_s)))
        while len(backlog.jobs) > capacity:
            refusal = Overloaded(f"the request queue is full: {capacity} of {caller} are waiting")
            refusal._is_shed = True
            refusal.retry_after_s = backlog.schedule_return(now_s)
            backlog.jobs.pop()(refusal)
