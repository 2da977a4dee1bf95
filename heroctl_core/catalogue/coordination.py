"""Distributed locks, leader election and scheduled tasks, for both nodes and clients.

The implementations are imported on first use.
"""

from __future__ import annotations

import inspect
import os
from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING, TypeVar

from ..base.clock import is_seconds
from ..base.quoting import quote
from ..errors import UsageError

if TYPE_CHECKING:
    from ..locks.election import Election
    from ..locks.lock import Lock
    from ..locks.session import LockService, LockSession
    from ..tasks.runner import ActiveRun, TaskService

W = TypeVar("W", bound="Callable[[ActiveRun], object]")


class CoordinationMixin:
    """A mixin that provides `lock`, `elect` and `task`. It starts nothing until it is used."""

    _get_lock_service: Callable[[], LockService]
    _get_task_service: Callable[[], TaskService]

    @cached_property
    def _holder_name(self) -> str:
        """A description of this process, shown as the holder of its locks."""
        import getpass
        import socket

        return f"{getpass.getuser()}@{socket.gethostname()}, pid {os.getpid()}"

    @cached_property
    def _lock_session(self) -> LockSession:
        from ..locks.session import LockSession

        return LockSession(self._get_lock_service(), self._holder_name)

    @cached_property
    def _elections(self) -> list[Election]:
        return []

    @cached_property
    def _task_names(self) -> set[str]:
        return set()

    def lock(
        self, name: str, *, ttl_s: float = 15.0, wait_s: float | None = None, note: str = ""
    ) -> Lock:
        """Acquire a cluster-wide lock, blocking until it is free.

        The lock is renewed in the background until it is released. If this process dies or cannot
        reach the cluster for `ttl_s` seconds, another process can acquire it; `check()` raises
        before that happens. Thread-safe.

        Args:
            name: The name of the lock.
            ttl_s: How long the lock outlives its last renewal, from 5 to 120 seconds.
            wait_s: How long to wait for the lock, or None to wait indefinitely.
            note: Free text that `heroctl lock list` shows.

        Returns:
            The held lock. Use it in a `with` block to release it.

        Raises:
            LockHeld: The lock was still held after `wait_s`. The message names the holder.
            NotApplied: The cluster still had no quorum after `wait_s`.
        """
        return self._lock_session.acquire(name, ttl_s=ttl_s, wait_s=wait_s, note=note)

    def elect(self, name: str, work: Callable[[Lock], object]) -> Election:
        """Join a leader election, and run `work` whenever this process is the leader.

        Of all processes that use the same name, one at a time runs `work` in a background thread.
        When `work` returns, fails or loses the lock, the next process takes over. This call does
        not block.

        Args:
            name: The name of the election's lock.
            work: A function that receives the lock. It may run indefinitely, but must return when
                `lock.lost` is set.

        Returns:
            The election. This process is a candidate until it or the control plane is closed.

        Raises:
            Invalid: The name is not valid.
            UsageError: `work` is not callable.
        """
        if not callable(work):
            raise UsageError(f"work is {quote(work)}, not a function")
        from ..locks.election import Election

        election = Election(self._lock_session, name, work)
        self._elections.append(election)
        return election

    def task(
        self,
        name: str,
        cron: str,
        *,
        zone: str = "UTC",
        late_s: int | None = None,
        on_lost: str = "leave",
        max_s: float | None = None,
    ) -> Callable[[W], W]:
        """Return a decorator that runs a function on a cron schedule, once across the cluster.

        One of the processes that register the task calls the function in a thread, with an
        ActiveRun.

        ```python
        @cp.task("invoices", "0 3 * * *", zone="Europe/Berlin")
        def invoices(run):
            write_invoices(until=run.due)
        ```

        Args:
            name: The name of the task.
            cron: The schedule, as a cron expression.
            zone: The time zone of the schedule.
            late_s: How late a run may start, or None for no limit. One run catches up on all the
                times that were missed.
            on_lost: What happens to a run whose process dies. "leave" does not repeat it, so
                nothing is done twice. "again" restarts it in the next process.
            max_s: A run that takes longer than this counts as failed, and its `check()` raises.

        Raises:
            Invalid: The name or the schedule is not valid.
            UsageError: `max_s` is not valid, the function is a coroutine function, or this process
                has already registered the task.
        """
        from ..tasks.runner import TaskRunner
        from ..tasks.scheduling import build_plan  # Imported late: it loads croniter.
        from .values import check_new_name

        check_new_name("task", name)
        plan = build_plan(cron, zone, late_s, on_lost)
        if max_s is not None and not (is_seconds(max_s) and max_s > 0):
            raise UsageError(f"max_s is {quote(max_s)}, not a number of seconds")

        def register(work: W) -> W:
            if not callable(work) or inspect.iscoroutinefunction(work):
                raise UsageError(
                    f"task {name}: {quote(work)} is not a synchronous function",
                    hint="wrap a coroutine function: lambda run: asyncio.run(work(run))",
                )
            if name in self._task_names:
                raise UsageError(f"task {name} is already registered in this process")
            self._task_names.add(name)
            runner = TaskRunner(
                name, work, plan, max_s, self._get_task_service(), self._holder_name
            )
            self.elect(runner.lock, runner.run_while_held)
            return work

        return register

    def _close_locks(self) -> None:
        """Close all elections and stop renewing locks, while the cluster is still reachable."""
        if "_lock_session" in vars(self):
            from ..locks.election import close_all

            close_all(self._elections)
            self._lock_session.close()
