"""Locks, elections and scheduled tasks of a program with asyncio.

Threads renew what is held: a loop that is busy for seconds loses no lock.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future, wait
from functools import cached_property, partial
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from ...errors import UsageError
from ..cache_source import Copying
from ..threads import begun

if TYPE_CHECKING:
    from ...locks.election import Election
    from ...locks.lock import Lock
    from ...tasks.runner import ActiveRun
    from ..blocking.coordination import ClientCoordination as Threads

T = TypeVar("T")
W = TypeVar("W", bound="Callable[[ActiveRun], Awaitable[object]]")

_LOOK_S: Final = 0.25  # how soon work hears that its lock is lost


class AsyncLock:
    """A Lock that is awaited where it may take time; leave its `async with` block to give it
    back."""

    def __init__(self, lock: Lock) -> None:
        self._lock = lock
        self.name, self.fence, self.lost = lock.name, lock.fence, lock.lost
        self.check = lock.check

    @property
    def is_held(self) -> bool:
        """Whether it is still this process's; looks at the clock, and waits for nobody."""
        return self._lock.is_held

    async def release(self) -> None:
        """Gives it back; the next one can have it when this returns. Idempotent."""
        await _threaded(self._lock.release)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.release()


class AsyncElection:
    """A candidacy, until it is closed."""

    def __init__(self, election: Election) -> None:
        self._election = election

    async def close(self) -> None:
        """Stands no more. Work that is under way is cancelled, and this returns when it has ended.
        Idempotent."""
        await _threaded(self._election.close)


class ClientCoordination:
    """What one process at a time does, of all in the cluster."""

    _copying: Copying

    @cached_property
    def _threads(self) -> Threads:
        from ..blocking.coordination import ClientCoordination as Threads

        threads = Threads()
        threads._copying = self._copying
        return threads

    async def lock(
        self, name: str, *, ttl_s: float = 15.0, wait_s: float | None = None, note: str = ""
    ) -> AsyncLock:
        """A lock that one process at a time has, in the whole cluster: see ControlPlane.lock. A
        task that is cancelled while it waits gets none."""
        session, is_wanted = self._threads._locking, threading.Event()
        is_wanted.set()
        take = partial(session.take, ttl_s=ttl_s, wait_s=wait_s, note=note)
        taking = begun(lambda: take(name, goes_on=is_wanted.is_set))
        try:
            return AsyncLock(await asyncio.wrap_future(taking))
        except asyncio.CancelledError:
            is_wanted.clear()
            session.wake()
            taking.add_done_callback(_give_back)
            raise

    def elect(self, name: str, work: Callable[[AsyncLock], Awaitable[object]]) -> AsyncElection:
        """Has `work(lock)` run in one process at a time, of all that call this, as a task of this
        loop; see ControlPlane.elect. It is cancelled when the lock is lost."""
        _check(work)
        loop = asyncio.get_running_loop()

        def hold(lock: Lock) -> None:
            _run(loop, lock, lambda: work(AsyncLock(lock)))

        return AsyncElection(self._threads.elect(name, hold))

    def task(self, name: str, cron: str, **how: Any) -> Callable[[W], W]:
        """Has the coroutine function below run whenever `cron` says so, once in the whole cluster;
        see ControlPlane.task, also for what else may be said. It is cancelled when this process
        loses the task."""
        loop = asyncio.get_running_loop()

        def having(work: W) -> W:
            _check(work)

            def run(active: ActiveRun) -> None:
                _run(loop, active.lock, lambda: work(active))

            self._threads.task(name, cron, **how)(run)
            return work

        return having

    async def _end_coordination(self) -> None:
        if "_threads" in vars(self):
            await _threaded(self._threads._end_coordination)


def _check(work: object) -> None:
    if not asyncio.iscoroutinefunction(work):
        raise UsageError(f"work is {work!r}, no coroutine function")


def _run(
    loop: asyncio.AbstractEventLoop, lock: Lock, work: Callable[[], Awaitable[object]]
) -> None:
    """Returns when the work has ended, which is cancelled when the lock is lost."""

    async def done() -> None:
        await work()

    running = asyncio.run_coroutine_threadsafe(done(), loop)
    while not wait([running], _LOOK_S).done:
        if not lock.is_held:
            running.cancel()
    if not running.cancelled():
        running.result()


async def _threaded(function: Callable[[], T]) -> T:
    return await asyncio.wrap_future(begun(function))


def _give_back(taking: Future[Lock]) -> None:
    if taking.exception() is None:
        taking.result().release()
