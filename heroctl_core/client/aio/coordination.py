"""Locks, leader election and scheduled tasks for the asyncio client.

Threads renew the locks, so an event loop that is busy for seconds does not lose them.
"""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, wait
from functools import cached_property, partial
from typing import TYPE_CHECKING, Final, Literal, Self, TypedDict, TypeVar, Unpack

from ...errors import LockLost, UsageError
from ..blocking.calls import ClientTransport
from ..threads import start_in_thread

if TYPE_CHECKING:
    from datetime import datetime, timedelta, timezone
    from zoneinfo import ZoneInfo

    from ...locks.election import Election
    from ...locks.lock import Lock
    from ...tasks.runner import ActiveRun
    from ..blocking.coordination import ClientCoordination as Threads

T = TypeVar("T")
W = TypeVar("W", bound="Callable[[ActiveRun], Awaitable[object]] | Callable[[], Awaitable[object]]")

_LOCK_CHECK_INTERVAL_S: Final = 0.25  # How often running work checks whether its lock was lost.


class _TaskOptions(TypedDict, total=False):
    """The keyword arguments of `ControlPlane.task`."""

    every: timedelta | None
    at: datetime | None
    zone: str | ZoneInfo | timezone
    late_s: int | None
    on_lost: Literal["leave", "again"]
    retries: int
    backoff_s: float
    max_s: float | None
    grace_s: float


class AsyncLock:
    """A distributed lock for asyncio. Leaving its `async with` block releases it.

    Attributes:
        name: The name of the lock.
        fence: The fencing token, which increases with each new holder.
        lost: A `threading.Event` that is set when the lock is lost.
        check: A function that raises LockLost unless the lock is still held.
    """

    def __init__(self, lock: Lock) -> None:
        self._lock = lock
        self.name, self.fence, self.lost = lock.name, lock.fence, lock.lost
        self.check = lock.check

    @property
    def is_held(self) -> bool:
        """Whether this process still holds the lock, judged by the local clock. Never blocks."""
        return self._lock.is_held

    async def release(self) -> None:
        """Release the lock, so that another process can acquire it. Idempotent."""
        await _await_in_thread(self._lock.release)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.release()


class AsyncElection:
    """This process's candidacy in a leader election, which lasts until it is closed."""

    def __init__(self, election: Election) -> None:
        self._election = election

    async def close(self) -> None:
        """Withdraw from the election, cancel any running work and wait for it. Idempotent."""
        await _await_in_thread(self._election.close)


class ClientCoordination:
    """The `lock`, `elect` and `task` methods of the asyncio client."""

    _background_calls: ClientTransport

    @cached_property
    def _blocking(self) -> Threads:
        from ..blocking.coordination import ClientCoordination as Threads

        threads = Threads()
        threads._background_calls = self._background_calls
        return threads

    async def lock(
        self, name: str, *, ttl_s: float = 15.0, wait_s: float | None = None, note: str = ""
    ) -> AsyncLock:
        """Acquire a cluster-wide lock, waiting until it is free; see `ControlPlane.lock`.

        If the task is cancelled while it waits, it does not get the lock.

        Args:
            name: The name of the lock.
            ttl_s: How long the lock outlives its last renewal, from 5 to 120 seconds.
            wait_s: How long to wait for the lock, or None to wait indefinitely.
            note: Free text that `heroctl lock list` shows.

        Returns:
            The held lock. Use it in an `async with` block to release it.

        Raises:
            LockHeld: The lock was still held after `wait_s`.
            NotApplied: The cluster still had no quorum after `wait_s`.
        """
        session, is_wanted = self._blocking._lock_session, threading.Event()
        is_wanted.set()
        take = partial(session.acquire, ttl_s=ttl_s, wait_s=wait_s, note=note)
        acquisition = start_in_thread(lambda: take(name, keep_waiting=is_wanted.is_set))
        try:
            return AsyncLock(await asyncio.wrap_future(acquisition))
        except asyncio.CancelledError:
            is_wanted.clear()
            session.wake()
            acquisition.add_done_callback(_release_if_acquired)
            raise

    def elect(self, name: str, work: Callable[[AsyncLock], Awaitable[object]]) -> AsyncElection:
        """Join a leader election, and run `work` on this event loop while this process leads.

        See `ControlPlane.elect` for details.

        Args:
            name: The name of the election's lock.
            work: A coroutine function that receives the lock. It is cancelled if the lock is lost.

        Returns:
            The election. This process is a candidate until it or the client is closed.

        Raises:
            UsageError: `work` is not a coroutine function.
        """
        _check_coroutine_function(work)
        loop = asyncio.get_running_loop()

        def run_as_leader(lock: Lock) -> None:
            _run_while_held(loop, lock, lambda: work(AsyncLock(lock)))

        return AsyncElection(self._blocking.elect(name, run_as_leader))

    def task(
        self, name: str, cron: str | None = None, **how: Unpack[_TaskOptions]
    ) -> Callable[[W], W]:
        """Return a decorator that runs a coroutine on a schedule, once across the cluster.

        The coroutine is cancelled if this process loses the task. A cancelled run counts as lost.

        Args:
            name: The name of the task.
            cron: A cron expression, or "@hourly", "@daily", "@weekly", "@monthly" or "@yearly".
            **how: The options of `ControlPlane.task`: `every`, `at`, `zone`, `late_s`, `on_lost`,
                `retries`, `backoff_s`, `max_s` and `grace_s`.

        Raises:
            Invalid: The name, the schedule or an option is not valid.
            UsageError: The decorated function is not a coroutine function.
        """
        from ...locks.work import adapt_arguments

        loop, register_blocking = asyncio.get_running_loop(), self._blocking.task(name, cron, **how)

        def register(work: W) -> W:
            _check_coroutine_function(work)
            call = adapt_arguments(f"task {name}", work)

            def run_task(active: ActiveRun) -> None:
                _run_while_held(loop, active.lock, lambda: call(active))

            register_blocking(run_task)
            self._blocking._task_runners[name].stop(when=loop.is_closed)
            return work

        return register

    async def _end_coordination(self) -> None:
        if "_blocking" in vars(self):
            await _await_in_thread(self._blocking._end_coordination)


def _check_coroutine_function(work: Callable[..., object]) -> None:
    if not asyncio.iscoroutinefunction(inspect.unwrap(work, stop=asyncio.iscoroutinefunction)):
        raise UsageError(f"work is {work!r}, not a coroutine function")


def _run_while_held(
    loop: asyncio.AbstractEventLoop, lock: Lock, work: Callable[[], Awaitable[object]]
) -> None:
    """Run `work` on the loop and block until it ends, cancelling it if the lock is lost.

    Raises:
        LockLost: The work was cancelled, so the lock is given up for another process to continue.
    """

    async def await_work() -> None:
        await work()

    running = asyncio.run_coroutine_threadsafe(await_work(), loop)
    while not wait([running], _LOCK_CHECK_INTERVAL_S).done:
        if not lock.is_held:
            running.cancel()
    if running.cancelled():
        lock.lose("its work was cancelled")
        raise LockLost(f"the work under lock {lock.name} was cancelled")
    running.result()


async def _await_in_thread(function: Callable[[], T]) -> T:
    return await asyncio.wrap_future(start_in_thread(function))


def _release_if_acquired(acquisition: Future[Lock]) -> None:
    if acquisition.exception() is None:
        acquisition.result().release()
