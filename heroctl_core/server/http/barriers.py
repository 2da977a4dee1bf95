"""Read barriers for the linearizable reads that are answered on the event loop."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from concurrent.futures import Future
from typing import Final

from ...errors import NoLeader
from ...raft.interface import READ_TIMEOUT_S
from .pool import EventLoopInbox

_HOLD_S: Final = 0.02  # A barrier that takes longer no longer holds back the next one.
_TIMEOUT_S: Final = READ_TIMEOUT_S + 1  # The engine fails a barrier sooner, unless it is stalled.

BarrierCallback = Callable[[BaseException | None], None]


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
        self._start_barrier, self._loop, self._inbox = start_barrier, loop, inbox
        self._waiting: list[BarrierCallback] = []
        self._current: Future[int] | None = None  # The barrier that holds back `_waiting`.

    def call_after_barrier(self, callback: BarrierCallback) -> None:
        """Call `callback` with None once a local read is linearizable, or with the error."""
        self._waiting.append(callback)
        if self._current is None:
            self._start_next()

    def _start_next(self) -> None:
        callbacks, self._waiting = self._waiting, []
        barrier = self._current = self._start_barrier()
        timer: asyncio.TimerHandle

        def stop_holding_back() -> None:
            if self._current is barrier:
                self._current = None
                if self._waiting:
                    self._start_next()

        def finish(error: BaseException | None) -> None:
            timer.cancel()
            if self._waiting:  # Read the sockets once more, so that more reads share the next one.
                self._loop.call_later(0, stop_holding_back)
            else:
                stop_holding_back()
            for callback in callbacks:
                callback(error)
            callbacks.clear()  # The barrier may still complete after its timeout.

        def start_timeout() -> None:
            nonlocal timer
            error = NoLeader(f"no leader confirmed the read within {READ_TIMEOUT_S:g} s")
            timer = self._loop.call_later(_TIMEOUT_S, finish, error)
            stop_holding_back()

        timer = self._loop.call_later(_HOLD_S, start_timeout)
        barrier.add_done_callback(
            lambda _: self._inbox.post_callback(lambda: finish(barrier.exception()))
        )
