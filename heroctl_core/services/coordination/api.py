"""Distributed locks, leader election and scheduled tasks, for both nodes and clients.

The implementations are imported on first use.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Callable, Hashable, Iterable, Mapping, Sized
from dataclasses import replace
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, ClassVar, Literal, Protocol, TypeVar, cast

from ...base.properties import atomic_cached_property
from ...base.quoting import quote
from ...base.service import attach_service
from ...base.threads.deadlines import limit_waits_until
from ...base.threads.forks import detect_fork, register_fork_cleanup
from ...errors import Overloaded, UsageError
from ...state.names import TASK_LOCK_PREFIX
from ...values.tasks import DEFAULT_BACKOFF_S, DEFAULT_GRACE_S

if TYPE_CHECKING:
    from concurrent.futures import Future
    from contextlib import AbstractContextManager
    from datetime import date, datetime, timedelta, tzinfo
    from enum import Enum
    from subprocess import CompletedProcess

    from ...controller.context import Context
    from ...controller.controller import Controller
    from ...locks.acquisition import LockRequest
    from ...locks.election import Election
    from ...locks.groups import Groups
    from ...locks.lock import Lock
    from ...locks.session import LockService, LockSession
    from ...locks.shutdown import StoppingWork
    from ...tasks.runner import ActiveRun, TaskRunner, TaskService
    from ...values.rows import Change
    from .declared_work import Declarations

    class _Dataclass(Protocol):
        __dataclass_fields__: ClassVar[dict[str, Any]]

    # A task's result is ignored. Types cannot express "not a coroutine", so this lists usual ones.
    _Result = (
        float | Sized | Iterable[Any] | _Dataclass | Enum | date | timedelta | os.PathLike[Any]
        | Future[Any] | CompletedProcess[Any] | AbstractContextManager[Any] | None
    )  # fmt: skip

W = TypeVar("W", bound="Callable[[ActiveRun], _Result] | Callable[[], _Result]")


class _ForkReset:
    """Makes a forked child forget its parent's identity, locks, elections and tasks."""

    def __init__(self, attributes: dict[str, Any]) -> None:
        self._attributes = attributes
        register_fork_cleanup(self)

    def reset_after_fork(self) -> None:
        """Drop the cached attributes, so that the child creates its own."""
        for name in (
            "_holder_name",
            "_lock_session",
            "_elections",
            "_controllers",
            "_task_runners",
            "_declarations",
            "_remote_tasks",
        ):
            self._attributes.pop(name, None)


class CoordinationMixin:
    """A mixin that provides `lock`, `elect` and `task`. It starts nothing until it is used."""

    _get_lock_service: Callable[[], LockService]
    _get_task_service: Callable[[], TaskService]
    _is_closing = False
    _runs_newest_task = False  # Whether a task yields to a later one of its name in this process.
    _timeout_s: float = math.inf  # The time limit of each call; see `within`.

    @atomic_cached_property
    def _holder_name(self) -> str:
        """A description of this process, shown as the holder of its locks."""
        from ...base.user import describe_process

        self._fork_reset = _ForkReset(vars(self))
        return describe_process()

    @atomic_cached_property
    def _lock_session(self) -> LockSession:
        from ...locks.session import LockSession

        return LockSession(self._get_lock_service(), self._holder_name)

    @atomic_cached_property
    def _elections(self) -> list[Election]:
        return []

    @atomic_cached_property
    def _controllers(self) -> list[Controller]:
        self._fork_reset = _ForkReset(vars(self))
        return []

    @atomic_cached_property
    def _task_runners(self) -> dict[str, TaskRunner]:
        return {}

    @atomic_cached_property
    def _declarations(self) -> dict[str, Declarations]:
        return {}

    def _identify_cluster(self) -> Hashable:
        """Return a value that this process's other clients of the same cluster share."""
        return id(self)

    def _get_declarations(self, label: str) -> Declarations:
        from .declared_work import find_declarations

        declarations = find_declarations(self._identify_cluster(), label)
        self._declarations[label] = declarations
        return declarations

    def _has_running_work(self) -> bool:
        """Check whether `close` would end a task, an election, a controller or a lock."""
        detect_fork()
        if any(not each._is_closed for each in vars(self).get("_controllers", ())):
            return True
        if "_lock_session" not in vars(self):
            return False
        return any(each._is_open() for each in self._elections) or self._lock_session.holds_lock()

    def _get_lock_session(self) -> LockSession:
        detect_fork()
        return self._lock_session

    def _acquire(self, request: LockRequest) -> Lock:
        from ...base.blocking_handles import abandon_if_cancelled

        return abandon_if_cancelled(self._get_lock_session().acquire_request(request))

    def _register_election(self, election: Election) -> None:
        self._elections.append(election)
        self._close_at_process_end()

    def _close_at_process_end(self) -> None:
        """Make sure that the process does not end without `close`, because work has started."""

    def _get_held_lock(self, name: str) -> Any:
        return cast("Any", self).locks.get(name)

    @property
    def groups(self) -> Groups:
        """Groups of live processes: join them, list their members and watch them."""
        from ...locks.groups import Groups

        plane = cast("Any", self)  # A node or a client, whose services have different types.
        groups = Groups(self._get_lock_session, plane.locks.list, plane.watch, self._timeout_s)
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
    ) -> Lock:
        """Acquire a cluster-wide lock, blocking until it is free and earlier callers were served.

        The lock is renewed in the background until it is released. If this process dies or cannot
        reach the cluster for `ttl_s` seconds, another process can acquire it; `check()` raises
        before that happens. Thread-safe.

        Args:
            name: The name of the lock.
            ttl_s: How long the lock outlives its last renewal, from 5 to 120 seconds.
            wait_s: How long to wait for the lock, or None to wait indefinitely.
            note: Free text that `heroctl lock list` shows.
            strict: Whether the end of the block raises LockLost if the lock was lost. False only
                logs a warning.
            reentrant: If the calling thread already holds the lock, share that acquisition.

        Returns:
            The held lock. Use it in a `with` block to release it.

        Raises:
            LockHeld: The lock was still held after `wait_s`. The message names the holder. A
                thread that is inside a block of this lock gets the error immediately.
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
    ) -> Lock:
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
            The lock of the slot. Use it in a `with` block to release it.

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
        work: Callable[[Lock], object] | Callable[[], object],
        *,
        ttl_s: float = 15.0,
        note: str = "",
    ) -> Election:
        """Join a leader election, and run `work` whenever this process is the leader.

        Of all processes that use the same name, one at a time runs `work` in a background thread.
        When `work` returns, fails or loses the lock, the next process takes over. This call does
        not block.

        Args:
            name: The name of the election's lock.
            work: A function that receives the lock. It may run indefinitely, but must return when
                `lock.lost` is set. An optional parameter is treated as in `task`.
            ttl_s: How long a dead leader keeps the lock, from 5 to 120 seconds.
            note: Free text that `leader()` returns while this process leads, such as its address.

        Returns:
            The election. This process is a candidate until it or the control plane is closed.

        Raises:
            Invalid: The name, `ttl_s` or `note` is not valid.
            UsageError: `work` is not a synchronous function, or has unsuitable parameters.
        """
        if not callable(work):
            raise UsageError(f"the election's work is {quote(work)}, not a function")
        from ...base.blocking_handles import abandon_if_cancelled
        from ...locks.election import Election
        from ...locks.work import LOCK, adapt_blocking_work
        from .declared_work import Declaration

        call = adapt_blocking_work(f"election {quote(name)}", work, LOCK)
        session = self._get_lock_session()
        get_lock = self._get_held_lock
        election = Election(session, name, call, ttl_s=ttl_s, note=note, get_lock=get_lock)
        self._register_election(election)
        declarations = self._get_declarations(f"election {name}")
        declarations.end_redefined(work)
        declarations.add(Declaration(work, election._is_open, election._withdraw_candidacy))
        return abandon_if_cancelled(election)

    def task(
        self,
        name: str,
        cron: str | None = None,
        *,
        every: float | timedelta | None = None,
        at: datetime | None = None,
        zone: str | tzinfo = "UTC",
        late_s: float | timedelta | None = None,
        on_lost: Literal["leave", "again"] = "leave",
        retries: int = 0,
        backoff_s: float | timedelta = DEFAULT_BACKOFF_S,
        max_s: float | timedelta | None = None,
        grace_s: float | timedelta = DEFAULT_GRACE_S,
    ) -> Callable[[W], W]:
        """Return a decorator that runs a function on a schedule, once across the cluster.

        One of the processes that register the task calls the function in a thread, with an
        ActiveRun if it takes an argument. Pass exactly one of `cron`, `every` and `at`. If the
        function's definition runs again, as in a notebook, the new function replaces the old one.
        Each duration is a number of seconds or a timedelta.

        An optional first parameter keeps a default that is plain data, such as `dry_run=False`,
        unless it is named `run` or annotated as ActiveRun. Without that name or annotation, any
        other default is refused, including None. To keep it, register `lambda: function()`.

        ```python
        @cp.task("invoices", "0 3 * * *", zone="Europe/Berlin")
        def invoices(run):
            write_invoices(until=run.due)
        ```

        Args:
            name: The name of the task.
            cron: A cron expression, or "@hourly", "@daily", "@weekly", "@monthly" or "@yearly".
            every: An interval of whole seconds. Runs are due at its multiples since 1970.
            at: The time of a single run, with a time zone. A time in the past is due immediately.
            zone: The time zone of `cron` and of `run.due`: a name, a ZoneInfo or a pytz zone.
            late_s: How late a run may start, or None for no limit. One run catches up on all the
                times that were missed.
            on_lost: What happens to a run whose process dies. "leave" does not repeat it, so
                nothing is done twice. "again" restarts it in the next process.
            retries: How often a failed run is attempted again, unless a newer run starts first.
                A pending retry fires no alert, and survives a restart but not a restore.
            backoff_s: The delay before the first retry. It doubles each time, up to an hour.
            max_s: A run that takes longer than this counts as failed, and its `check()` raises.
            grace_s: How long `close()` lets a run in progress continue before it loses its lock.

        Raises:
            Invalid: The name, the schedule or an option is not valid.
            UsageError: `max_s` or `grace_s` is not valid, the function is a coroutine function or
                has unsuitable parameters, the task is already registered, or `close()` was called.
        """
        from ...locks.work import RUN, adapt_blocking_work
        from ...tasks.declaration import (  # This loads croniter.
            build_declared_task_plan,
            parse_time_limits,
        )
        from ...tasks.runner import TaskRunner
        from ..values import check_new_name

        check_new_name("task", name)
        check_new_name("lock", TASK_LOCK_PREFIX + name)
        plan = build_declared_task_plan(cron, every, at, zone, late_s, on_lost, retries, backoff_s)
        max_s, grace_s = parse_time_limits(max_s, grace_s)

        def register_task_function(work: W) -> W:
            if self._get_lock_session().is_closed:
                raise UsageError(f"task {name} cannot be registered: this control plane is closed")
            call = adapt_blocking_work(f"task {name}", work, RUN)
            service = self._get_task_service()
            runner = TaskRunner(name, call, plan, max_s, service, self._holder_name, grace_s)
            self._start_task(name, work, runner)
            return work

        return register_task_function

    def _start_task(self, name: str, work: object, runner: TaskRunner) -> None:
        from .declared_work import Declaration

        declarations = self._get_declarations(f"task {name}")
        declarations.end_redefined(work)
        if self._task_runners.setdefault(name, runner) is not runner:
            raise UsageError(f"task {name} is already registered in this process")
        try:
            election = self.elect(runner.lock, runner.run_while_held)
        except Overloaded:  # No thread could start, so the caller may register the task again.
            del self._task_runners[name]
            raise
        runner.election = election

        def retire_task() -> None:
            runner.stop()  # A run in progress continues, and then the lock is released.
            election._stop_running_again()
            self._task_runners.pop(name, None)

        declaration = Declaration(work, election._is_open, retire_task)
        declarations.add(declaration)
        if self._runs_newest_task:
            runner.stop(when=lambda: declarations.has_successor(declaration))

    def control(
        self,
        name: str,
        reconcile: Callable[[str, Context], float | None],
        *,
        keys: Callable[[], Iterable[str]],
        watch: Mapping[str, Callable[[Change], Iterable[str]]] = MappingProxyType({}),
        elect: bool = False,
        resync_s: float = 30.0,
        workers: int = 1,
        _row_filters: Mapping[str, Callable[[str, bytes], bool]] = MappingProxyType({}),
    ) -> Controller:
        """Start a controller: a loop that keeps something in line with the cluster's rows.

        `reconcile` runs in background threads, never twice at a time for one key. If it raises, it
        is retried with a backoff from 0.25 to 30 seconds. This call does not block and does not
        need the cluster to be reachable.

        Args:
            name: The name of the controller, for logs and for the lock `controller/NAME`.
            reconcile: A function that receives a key and a `Context`, reads the current state and
                acts on it. It returns the seconds until it should run again, or None.
            keys: A function that lists all keys. They are reconciled at the start, every
                `resync_s` and after each gap in a watch. Include what the controller has created
                elsewhere, because a restore removes rows without a delete event.
            watch: For each prefix to watch, a function that returns the keys that a change affects.
            elect: Run in only one of the processes that use this name.
            resync_s: The seconds between two reconciliations of all keys.
            workers: The number of keys that are reconciled at a time, from 1 to 64.

        Returns:
            The controller. It runs until it or the control plane is closed.

        Raises:
            Invalid: The name is not valid.
            UsageError: Another argument is not valid, or `close()` was called.
        """
        from ...base.blocking_handles import abandon_if_cancelled
        from ...controller.controller import Controller
        from ...controller.loop import ControllerSpec
        from ...locks.work import adapt_reconcile
        from ..values import check_new_name
        from .declared_work import Declaration

        check_new_name("controller", name)
        if not isinstance(elect, bool):
            raise UsageError(f"elect of controller {name} must be True or False")
        spec = ControllerSpec(name, reconcile, keys, watch, resync_s, workers, _row_filters)
        spec = replace(spec, reconcile=adapt_reconcile(f"controller {name}", reconcile))
        if self._is_closing:
            raise UsageError(f"controller {name} cannot be started: this control plane is closed")
        declarations = self._get_declarations(f"controller {name}")
        declarations.end_redefined(reconcile)
        controller = Controller(cast("Any", self), spec, self.elect if elect else None)
        self._controllers.append(controller)
        self._close_at_process_end()
        declarations.add(
            Declaration(reconcile, lambda: not controller._is_closed, controller.close)
        )
        return abandon_if_cancelled(controller)

    def _compute_stop_timeout_s(self) -> float:
        """Return the seconds that `close` may take with the current tasks and elections."""
        from ...locks.stop_timeout import compute_stop_timeout_s

        return compute_stop_timeout_s(
            (runner._grace_s for runner in list(self._task_runners.values())),
            (each._request.ttl_s for each in list(self._elections) if each._thread.is_alive()),
        )

    def _stop_tasks(self) -> list[StoppingWork]:
        """Start no further runs of tasks, and return the tasks to wait for."""
        detect_fork()
        return [runner.begin_shutdown() for runner in list(self._task_runners.values())]

    def _stop_starting_work(self) -> list[StoppingWork]:
        """Start no further runs of tasks and controllers, and return all work to wait for."""
        detect_fork()
        self._is_closing = True
        works = self._stop_tasks()
        works += [each._begin_shutdown() for each in vars(self).get("_controllers", ())]
        covered = {work.election for work in works}
        return works + [each._describe_work() for each in self._elections if each not in covered]

    def _close_locks(self, on_overrun: Callable[[], None] = lambda: None) -> float:
        """Let controllers and task runs finish, close all elections and stop renewing lock leases.

        Call this before the connection to the cluster is closed. See `wait_for_work` for the
        argument and the result.
        """
        works = self._stop_starting_work()
        if not works and "_lock_session" not in vars(self):
            return time.monotonic()
        from ...locks.shutdown import RELEASE_LIMIT_S, wait_for_work

        user_code_ended_s = wait_for_work(works, on_overrun)
        if "_lock_session" in vars(self):
            for election in self._elections:
                if election._is_open():  # The user's code has started it in the meantime.
                    election._withdraw_candidacy()
            with limit_waits_until(user_code_ended_s + RELEASE_LIMIT_S):
                self._lock_session.close()
        return user_code_ended_s
