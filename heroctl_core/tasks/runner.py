"""Run one scheduled task in this process: while it holds the lock, claim and execute due runs.

Runs are claimed through a `TaskService`, which can be local or reached over HTTP.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from datetime import datetime
from typing import Final, Protocol
from zoneinfo import ZoneInfo

from ..base.quoting import escape_surrogates
from ..errors import (
    HeroctlError,
    LockLost,
    NotApplied,
    OutcomeUnknown,
    Unreachable,
)
from ..locks.lock import Lock
from ..state.tasks import TASK_LOCK_PREFIX
from ..values.tasks import TaskRun, TaskRunState
from .scheduling import TaskHolder, TaskPlan

_POLL_INTERVAL_S: Final = 1.0

log = logging.getLogger("heroctl.tasks")


class TaskService(Protocol):
    """The backend that claims runs and records their results; see catalogue/tasks.py."""

    def claim(self, name: str, plan: TaskPlan, holder: TaskHolder) -> TaskRun | None: ...
    def record_end(
        self, name: str, run: TaskRun, state: TaskRunState, error: str | None
    ) -> None: ...


class ActiveRun:
    """The run in progress, which is passed to a task's function.

    Attributes:
        due: The scheduled time in the task's time zone or, for a manual run, the time of the
            request.
        fence: The fencing token, which increases with each process that holds the task. Have the
            storage reject lower values, as `cp.transaction(parts, under=run.lock)` does.
        attempt: 1 for the first attempt, 2 after the first process was lost, and so on.
        lock: The task's lock.
    """

    def __init__(self, run: TaskRun, zone: str, lock: Lock) -> None:
        self.due = datetime.fromtimestamp(run.due_ms / 1000, ZoneInfo(zone))
        self.fence = run.fence
        self.attempt = run.attempt
        self.lock = lock

    def check(self) -> None:
        """Verify that the run may continue. Call this before each step that must not run twice.

        Raises:
            LockLost: Another process may hold the task, or the run has exceeded `max_s`.
        """
        self.lock.check()


Work = Callable[[ActiveRun], object]


class TaskRunner:
    """Executes the runs of one task sequentially, each in its own thread."""

    def __init__(
        self,
        name: str,
        work: Work,
        plan: TaskPlan,
        max_s: float | None,
        service: TaskService,
        runner: str,
    ) -> None:
        """Create the runner. `runner` is a human-readable description of this process."""
        self.lock = TASK_LOCK_PREFIX + name  # The holder of this lock runs the task.
        self._name, self._work, self._plan, self._max_s = name, work, plan, max_s
        self._service, self._runner = service, runner
        self._last_error = ""  # Why the last claim failed.

    def run_while_held(self, lock: Lock) -> None:
        """Execute due runs for as long as the lock is held.

        If the lock is lost during a run, this returns only after the run has ended, so that this
        process cannot reacquire the task before then.
        """
        holder = TaskHolder(self._runner, lock.fence)
        while lock.is_held:
            if (run := self._try_claim(holder)) is not None:
                self._execute_run(run, lock)
            lock.lost.wait(_POLL_INTERVAL_S)

    def _try_claim(self, holder: TaskHolder) -> TaskRun | None:
        try:
            run = self._service.claim(self._name, self._plan, holder)
        except HeroctlError as error:  # The next poll tries again.
            if error.message != self._last_error:
                log.warning("task %s could not claim a run: %s", self._name, error)
            self._last_error = error.message
            return None
        self._last_error = ""
        return run

    def _execute_run(self, run: TaskRun, lock: Lock) -> None:
        """Call the task's function in a new thread, and record the result."""
        active = ActiveRun(run, self._plan.schedule.timezone, lock)
        results: list[str | None] = []
        thread = threading.Thread(
            target=self._call_work,
            args=(active, results),
            name=f"heroctl-task-{self._name}",
            daemon=True,
        )
        log.info(
            "task %s: starting the run due at %s with fencing token %s",
            self._name,
            active.due,
            run.fence,
        )
        thread.start()
        thread.join(None if self._max_s is None else min(self._max_s, threading.TIMEOUT_MAX))
        if thread.is_alive():
            reason = f"the run took longer than {self._max_s:g} s"
            lock.lose(
                reason
            )  # This run may hang forever, so let another process take the next one.
            self._record_result(run, reason, lock)
            thread.join()
        elif results:
            self._record_result(run, results[0], lock)

    def _call_work(self, active: ActiveRun, results: list[str | None]) -> None:
        """Call the task's function, and append its error message, or None, to `results`.

        Nothing is appended if the function stopped because the lock was lost. The next holder
        decides what happens to that run.
        """
        try:
            self._work(active)
        # User code can raise anything, such as CancelledError. The error is recorded.
        except BaseException as error:
            if isinstance(error, LockLost) and not active.lock.is_held:
                log.warning("task %s lost its lock in the middle of a run", self._name)
                return
            is_heroctl_error = isinstance(error, HeroctlError)  # Its message needs no traceback.
            message = str(error) if is_heroctl_error else f"{type(error).__name__}: {error}"
            log.exception("task %s failed: %s", self._name, message, exc_info=not is_heroctl_error)
            results.append(escape_surrogates(message))  # It may quote a path that is not UTF-8.
        else:
            results.append(None)

    def _record_result(self, run: TaskRun, error: str | None, lock: Lock) -> None:
        """Record a run's result, retrying until the cluster has it.

        After a permanent error, give up the lock so that another process continues. The cluster
        would otherwise consider the run to be in progress indefinitely.
        """
        state = TaskRunState.DONE if error is None else TaskRunState.FAILED
        while True:
            try:
                return self._service.record_end(self._name, run, state, error)
            except (NotApplied, OutcomeUnknown, Unreachable) as failure:
                log.info(
                    "could not record the result of task %s yet; retrying: %s", self._name, failure
                )
                time.sleep(_POLL_INTERVAL_S)
            except HeroctlError as failure:
                log.warning(
                    "could not record that task %s ended as %s: %s", self._name, state, failure
                )
                return lock.lose(failure.message)
