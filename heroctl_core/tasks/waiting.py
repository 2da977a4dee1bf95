"""Decide how long to wait for the result of a manual run. This module does no I/O."""

from __future__ import annotations

from typing import Final

from ..base.clock import is_valid_duration_s
from ..base.quoting import quote
from ..errors import CommandRejected, OutcomeUnknown, UsageError
from ..values.tasks import Task, TaskRun, TaskRunState

POLL_INTERVAL_S: Final = 0.1
_REGISTRATION_S: Final = 5.0  # `cp.task` returns before the cluster knows the task.


class RunWaiter:
    """Tracks the timeout while a caller waits for a manual task run to finish.

    Times are readings of a monotonic clock.
    """

    def __init__(self, timeout_s: float, now_s: float) -> None:
        if not is_valid_duration_s(timeout_s):
            raise UsageError(f"timeout_s is {quote(timeout_s)}, not a number of seconds")
        self._timeout_s = timeout_s
        self._started_s = now_s

    def may_still_register(self, error: CommandRejected, now_s: float) -> bool:
        """Check whether a request failed only because the task may be about to be registered."""
        waited_s = now_s - self._started_s
        return error.reason == "not_found" and waited_s < min(self._timeout_s, _REGISTRATION_S)

    def find_result(self, task: Task, requested: TaskRun, now_s: float) -> TaskRun | None:
        """Return the last attempt of the requested run, or None if the caller must keep waiting."""
        run = next((run for run in task.runs if run.by and run.due_ms == requested.due_ms), None)
        if run is None:
            message = f"task {task.name} ran, but its result is no longer among the last ten runs"
            raise CommandRejected("request_expired", message)
        is_retried = run is task.runs[0] and run.retry_ms is not None
        if run.state not in (TaskRunState.REQUESTED, TaskRunState.RUNNING) and not is_retried:
            return run
        if now_s - self._started_s >= self._timeout_s:
            raise OutcomeUnknown(
                f"the run of task {task.name} has not finished after {self._timeout_s:g} s",
                hint=f"the run is not cancelled; {task.process or 'no process'} holds the task",
            )
        return None
