"""Locks, leader election and scheduled tasks for the asyncio client.

Threads renew the locks, so an event loop that is busy for seconds does not lose them.
"""

from __future__ import annotations

import asyncio
import inspect
import sys
from collections.abc import Awaitable, Callable, Generator
from concurrent.futures import wait
from contextlib import AbstractContextManager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Literal, Self, TypedDict, TypeVar, Unpack, cast

from ...base.properties import atomic_cached_property
from ...base.service import attach_service
from ...errors import LockLost, NotFound, UsageError
from ..blocking.calls import ClientTransport
from .locks import AsyncHandle, AsyncLock, PendingEntry, acquire_lock, await_in_thread

if TYPE_CHECKING:
    from datetime import datetime, timedelta, tzinfo

    from ...locks.acquisition import LockRequest
    from ...locks.election import Election
    from ...locks.lock import Lock
    from ...locks.session import LockSession
    from ...tasks.runner import ActiveRun
    from ...values.rows import HeldLock
    from ..async_run import AsyncActiveRun
    from ..blocking.coordination import RemoteCoordination as Threads
    from .groups import AsyncGroups

W = TypeVar(
    "W", bound="Callable[[AsyncActiveRun], Awaitable[object]] | Callable[[], Awaitable[object]]"
)

_LOCK_CHECK_INTERVAL_S: Final = 0.25  # How often running work checks whether its lock was lost.


class _TaskOptions(TypedDict, total=False):
    """The keyword arguments of `ControlPlane.task`."""

    every: float | timedelta | None
    at: datetime | None
    zone: str | tzinfo
    late_s: float | timedelta | None
    on_lost: Literal["leave", "again"]
    retries: int
    backoff_s: float | timedelta
    max_s: float | timedelta | None
    grace_s: float | timedelta


class AsyncElection(AsyncHandle):
    """This process's candidacy in a leader election, which lasts until it is closed.

    Leaving its `async with` block closes it. Awaiting it is allowed, as for a lock, but not needed.
    """

    def __init__(self, election: Election, get_lock: Callable[[], Awaitable[HeldLock]]) -> None:
        self._election = election
        self._get_lock = get_lock

    def __repr__(self) -> str:
        return repr(self._election).replace("<", "<Async", 1)

    @property
    def is_leader(self) -> bool:
        """Whether this process leads, judged by the local clock. Never blocks."""
        return self._election.is_leader

    async def leader(self) -> HeldLock | None:
        """Return the leader's lock, with its `holder` and `note`, or None if there is no leader."""
        try:
            return await self._get_lock()
        except NotFound:
            return None

    async def close(self) -> None:
        """Withdraw from the election, cancel any running work and wait for it. Idempotent."""
        await await_in_thread(self._election.close)

    def _abandon(self) -> None:
        self._election.close()

    def __await__(self) -> Generator[Any, None, Self]:
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()


class ClientCoordination:
    """The `lock`, `elect` and `task` methods of the asyncio client."""

    _addresses: str
    _background_calls: ClientTransport
    _timeout_s: float

    @atomic_cached_property
    def _blocking(self) -> Threads:
        from ..blocking.coordination import RemoteCoordination as Threads

        threads = Threads()
        threads._addresses = self._addresses
        threads._background_calls = self._background_calls
        return threads

    def _get_blocking(self) -> Threads:
        return self._blocking

    def _get_lock_session(self) -> LockSession:
        return self._blocking._get_lock_session()

    def _has_running_work(self) -> bool:
        return "_blocking" in vars(self) and self._blocking._has_running_work()

    def _acquire(self, request: LockRequest) -> PendingEntry[AsyncLock]:
        return PendingEntry(partial(acquire_lock, self._get_lock_session(), request))

    @property
    def groups(self) -> AsyncGroups:
        """Groups of live processes: join them, list their members and watch them."""
        from .groups import AsyncGroups

        client = cast("Any", self)  # AsyncClient provides the services.
        groups = AsyncGroups(
            self._get_lock_session, client.locks.list, client.watch, self._timeout_s
        )
        return attach_service(groups, self)

    def lock(
        self,
        name: str,
        *,
        ttl_s: float = 15.0,
        wait_s: float | None = None,
        note: str = "",
        strict: bool = True,
        reentrant: bool = False,
    ) -> PendingEntry[AsyncLock]:
        """Acquire a cluster-wide lock with `async with` or `await`; see `ControlPlane.lock`.

        If the task is cancelled while it waits, it does not get the lock.

        Args:
            name: The name of the lock.
            ttl_s: How long the lock outlives its last renewal, from 5 to 120 seconds.
            wait_s: How long to wait for the lock, or None to wait indefinitely.
            note: Free text that `heroctl lock list` shows.
            strict: Whether the end of the block raises LockLost if the lock was lost. False only
                logs a warning.
            reentrant: If the calling task already holds the lock, share that acquisition.

        Returns:
            The held lock. Use it in an `async with` block to release it.

        Raises:
            LockHeld: The lock was still held after `wait_s`.
            NotApplied: The cluster still had no quorum after `wait_s`.
        """
        from ...locks.acquisition import LockRequest

        return self._acquire(
            LockRequest(name, ttl_s, wait_s, note, strict, reentrant, timeout_s=self._timeout_s)
        )

    def semaphore(
        self,
        name: str,
        *,
        limit: int,
        ttl_s: float = 15.0,
        wait_s: float | None = None,
        note: str = "",
        strict: bool = True,
    ) -> PendingEntry[AsyncLock]:
        """Acquire one of `limit` cluster-wide slots, waiting in line until one is free.

        Each slot is a lock, `semaphore/NAME/1` and so on. All callers should pass the same limit.

        Args:
            name: The name of the semaphore.
            limit: The number of holders at a time, from 1 to 64.
            ttl_s: How long the slot outlives its last renewal, from 5 to 120 seconds.
            wait_s: How long to wait for the slot, or None to wait indefinitely.
            note: Free text that `heroctl lock list` shows.
            strict: Whether the end of the block raises LockLost if the slot was lost. False only
                logs a warning.

        Returns:
            The lock of the slot. Use it in an `async with` block to release it.

        Raises:
            LockHeld: No slot became free within `wait_s`.
            NotApplied: The cluster still had no quorum after `wait_s`.
        """
        from ...locks.acquisition import LockRequest, check_limit

        return self._acquire(
            LockRequest(
                name, ttl_s, wait_s, note, strict, False, check_limit(limit), self._timeout_s
            )
        )

    def elect(
        self,
        name: str,
        work: Callable[[AsyncLock], Awaitable[object]] | Callable[[], Awaitable[object]],
        *,
        ttl_s: float = 15.0,
        note: str = "",
    ) -> AsyncElection:
        """Join a leader election, and run `work` on this event loop while this process leads.

        See `ControlPlane.elect` for details.

        Args:
            name: The name of the election's lock.
            work: A coroutine function that receives the lock. It is cancelled if the lock is lost.
            ttl_s: How long a dead leader keeps the lock, from 5 to 120 seconds.
            note: Free text that `leader()` returns while this process leads, such as its address.

        Returns:
            The election. This process is a candidate until it or the client is closed.

        Raises:
            UsageError: `work` is not a coroutine function, or no event loop is running.
        """
        from ...locks.work import LOCK, adapt_arguments
        from ...services.coordination.declared_work import AdaptedFunction

        _require_coroutine_function(work)
        loop = _get_running_loop(f"election {name}")
        call = adapt_arguments(f"election {name}", work, LOCK)

        def run_as_leader(lock: Lock) -> None:
            _run_while_lock_held(loop, lock, lambda: call(AsyncLock(lock)))

        adapted = AdaptedFunction(work, run_as_leader)
        election = self._get_blocking().elect(name, adapted, ttl_s=ttl_s, note=note)
        return AsyncElection(election, lambda: cast("Any", self).locks.get(name))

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
            UsageError: The function is not a coroutine function, or no event loop is running.
        """
        from ...locks.work import RUN, adapt_arguments
        from ...services.coordination.declared_work import AdaptedFunction
        from ..async_run import AsyncActiveRun

        loop = _get_running_loop(f"task {name}")
        register_blocking = self._blocking.task(name, cron, **how)

        def register_task_function(work: W) -> W:
            _require_coroutine_function(work)
            call = adapt_arguments(f"task {name}", work, RUN)

            def run_task(active: ActiveRun) -> None:
                _run_while_lock_held(loop, active.lock, lambda: call(AsyncActiveRun(active)))

            register_blocking(AdaptedFunction(work, run_task))
            self._blocking._task_runners[name].stop(when=loop.is_closed)
            return work

        return register_task_function

    def _delay_process_end(self) -> AbstractContextManager[None]:
        return nullcontext()  # Its work needs the event loop, so only the program can close it.

    def _stop_starting_work(self) -> None:
        if "_blocking" in vars(self):
            self._blocking._stop_starting_work()

    async def _end_coordination(self) -> None:
        if "_blocking" in vars(self):
            await await_in_thread(self._blocking._end_coordination)


def _get_running_loop(subject: str) -> asyncio.AbstractEventLoop:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        raise UsageError(
            f"{subject} needs a running event loop",
            hint="register it in a coroutine, such as your startup function, not at import time",
        ) from None


def _require_coroutine_function(work: Callable[..., object]) -> None:
    # Before Python 3.12, only asyncio recognizes marked wrappers. Python 3.14 deprecates its check.
    is_async = (inspect if sys.version_info >= (3, 12) else asyncio).iscoroutinefunction
    functions = (work, type(work).__call__)
    if not any(is_async(inspect.unwrap(function, stop=is_async)) for function in functions):
        raise UsageError(f"cannot run the work: {work!r} is not a coroutine function")


def _run_while_lock_held(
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
