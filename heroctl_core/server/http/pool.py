"""Passing work between the server's event loop and other threads."""

from __future__ import annotations

import asyncio
import math
import time
from collections import deque
from collections.abc import Callable
from typing import Final, TypeVar

from ...base.threads.pool import DaemonThreadPool
from .admission import FairQueue

T = TypeVar("T")

_WAITING_PER_THREAD: Final = 15
_THREAD_LIFETIME_S: Final = 3600.0  # Threads from past bursts would keep their memory forever.
_SLICE_S: Final = 0.05  # After this much work, the event loop reads its sockets again.


class BoundedThreadPool:
    """A thread pool for blocking functions, whose callers take turns; see `FairQueue`.

    All methods except `close` must be called on the server's event loop.
    """

    def __init__(
        self,
        name: str,
        threads: int,
        *,
        burst: int | None = None,
        max_wait_s: float = 0.0,
        slots: int | None = None,
    ) -> None:
        """Create a pool. More `slots` than threads keep it fed while the event loop is busy."""
        self._name = name
        self._burst = burst
        self._slots = slots
        self._queue = FairQueue(0, 0, max_wait_s)
        self._create_executor(threads)
        self._previous = self._executor

    def _create_executor(self, threads: int) -> None:
        self._queue.slots = self._slots or threads
        self._queue.burst = self._burst or _WAITING_PER_THREAD * threads
        size = threads if self._slots else self._queue.max_slots
        self._executor = DaemonThreadPool(size, self._name)
        self._threads = threads
        self._renewal_s = time.monotonic() + _THREAD_LIFETIME_S

    def resize(self, threads: int) -> None:
        """Use a new pool of `threads` threads, and let the old pool finish its work."""
        self._previous = self._executor
        self._create_executor(threads)
        self._previous.shutdown(wait=False)

    async def run(self, caller: str, function: Callable[[], T]) -> T:
        """Run `function` in a worker thread in the caller's turn, or raise Overloaded."""
        turn = self._queue.reserve_slot(caller)
        try:
            await turn
            return await self.run_without_limit(function)
        finally:
            self._queue.free_slot(caller, turn)

    async def run_without_limit(self, function: Callable[[], T]) -> T:
        """Run `function` in a worker thread, ignoring the queue limit."""
        if time.monotonic() >= self._renewal_s:
            self.resize(self._threads)
        return await asyncio.get_running_loop().run_in_executor(self._executor, function)

    def close(self) -> None:
        """Cancel queued work and wait for the threads to exit."""
        self._renewal_s = math.inf
        for executor in (self._executor, self._previous):
            executor.shutdown(cancel_futures=True)


class EventLoopInbox:
    """A queue of callbacks that other threads send to the event loop.

    Callbacks that arrive together wake the loop only once, because each wake-up would cost the Raft
    thread a system call.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._callbacks: deque[Callable[[], object]] = deque()
        self._is_scheduled = False

    def __len__(self) -> int:
        return len(self._callbacks)

    def post_callback(self, callback: Callable[[], object]) -> None:
        """Schedule `callback` to run on the event loop. This method is thread-safe."""
        self._callbacks.append(callback)
        self._schedule_run()

    def _schedule_run(self) -> None:
        # Otherwise a run is already scheduled and will include this callback.
        if not self._is_scheduled:
            self._is_scheduled = True
            try:
                self._loop.call_soon_threadsafe(self._run_callbacks)
            except RuntimeError:
                pass  # The server has stopped, so no client is waiting.

    def _run_callbacks(self) -> None:
        # Reset the flag first, because a callback posted from now on may miss this run.
        self._is_scheduled = False
        # Later callbacks wait for the next run, so that a busy thread cannot starve the sockets.
        until_s = time.monotonic() + _SLICE_S
        for _ in range(len(self._callbacks)):
            self._callbacks.popleft()()
            if time.monotonic() > until_s:
                self._schedule_run()
                return
