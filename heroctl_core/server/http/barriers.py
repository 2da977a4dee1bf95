"""Read barriers for the linearizable reads that are answered on the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from functools import partial
from typing import Final

from ...base.deferred import dataclass
from ...raft.interface import READ_TIMEOUT_S, make_read_timeout_error
from .pool import EventLoopInbox

_HOLD_S: Final = 0.02  # A barrier that takes longer no longer holds back the next one.
_TIMEOUT_S: Final = READ_TIMEOUT_S + 1  # The engine fails a barrier sooner, unless it is stalled.

BarrierCallback = Callable[[BaseException | None], None]


@dataclass(slots=True)
class _Barrier:
    """A started barrier and the reads that wait for it. Only a slow one has a `timeout`."""

    callbacks: list[BarrierCallback]
    holds_until_s: float
    timeout: asyncio.TimerHandle | None = None


class SharedReadBarriers:
    """Lets concurrent reads share one quorum round. Use it only on the server's event loop.

    A read never joins a barrier that has already started, because that barrier could miss a write
    that was acknowledged before the read arrived.
    """

    def __init__(
        self,
        start_barrier: Callable[[], Future[int]],
        loop: asyncio.AbstractEventLoop,
        inbox: EventLoopInbox,
    ) -> None:
        self._start_barrier = start_barrier
        self._loop = loop
        self._inbox = inbox
        self._waiting: list[BarrierCallback] = []
        self._current: _Barrier | None = None  # The barrier that holds back `_waiting`.
        self._hold_timer: asyncio.TimerHandle | None = None  # All barriers share one.

    def call_after_barrier(self, callback: BarrierCallback) -> None:
        """Call `callback` with None once a local read is linearizable, or with the error."""
        self._waiting.append(callback)
        if self._current is None:
            self._start_next()

    def _start_next(self) -> None:
        callbacks = self._waiting
        self._waiting = []
        future = self._start_barrier()
        if future.done():  # A cluster of one member has no quorum to wait for.
            for callback in callbacks:
                callback(future.exception())
            return
        holds_until_s = self._loop.time() + _HOLD_S
        barrier = self._current = _Barrier(callbacks, holds_until_s)
        if self._hold_timer is None:
            self._hold_timer = self._loop.call_at(holds_until_s, self._check_hold)
        future.add_done_callback(
            lambda done: self._inbox.post_callback(partial(self._finish, barrier, done.exception()))
        )

    def _check_hold(self) -> None:
        barrier = self._current
        self._hold_timer = None
        if barrier is None or not barrier.callbacks:
            return
        if self._loop.time() < barrier.holds_until_s:
            self._hold_timer = self._loop.call_at(barrier.holds_until_s, self._check_hold)
            return
        error = make_read_timeout_error()
        barrier.timeout = self._loop.call_later(_TIMEOUT_S, self._finish, barrier, error)
        self._stop_holding_back(barrier)

    def _stop_holding_back(self, barrier: _Barrier) -> None:
        if self._current is barrier:
            self._current = None
            if self._waiting:
                self._start_next()

    def _finish(self, barrier: _Barrier, error: BaseException | None) -> None:
        if barrier.timeout is not None:
            barrier.timeout.cancel()
        if self._waiting:  # Read the sockets once more, so that more reads share the next one.
            self._loop.call_later(0, self._stop_holding_back, barrier)
        else:
            self._stop_holding_back(barrier)
        for callback in barrier.callbacks:
            callback(error)
        barrier.callbacks.clear()  # The barrier may still complete after its timeout.
