"""What can be wrong with scheduled tasks: the functions of alerts/rules.py. Pure."""

from __future__ import annotations

from typing import Final

from ..base.clock import rfc3339
from ..base.formatting import age
from ..values.tasks import TaskRun, TaskRunState
from .alert import Fault, Found
from .facts import Facts

LATE_MS: Final = 300_000
UNHELD_S: Final = 120.0  # the next process takes a task over in less

_OPEN: Final = (TaskRunState.REQUESTED, TaskRunState.RUNNING)


def failed(facts: Facts) -> Found:
    """Tasks whose newest run was not done, or nobody knows whether it was."""
    last = {task.name: _last(task.runs) for task in facts.tasks}
    return {
        name: Fault(
            f"task {name}: the run of {rfc3339(run.due_ms)} is {run.state}",
            run.error or "",
            run.due_ms,
        )
        for name, run in last.items()
        if run is not None and run.state is not TaskRunState.DONE
    }


def _last(runs: tuple[TaskRun, ...]) -> TaskRun | None:
    """The newest that is over; None while it is done again."""
    over = next((run for run in runs if run.state not in _OPEN), None)
    is_again = over is not None and any(r.state in _OPEN and r.due_ms == over.due_ms for r in runs)
    return None if is_again else over


def overdue(facts: Facts) -> Found:
    """Tasks whose next run should have begun a while ago, though some process has them."""
    return {
        task.name: Fault(
            f"task {task.name}: the run of {rfc3339(task.next_ms)} has not begun"
            + (", the one before is still running" if _is_running(task.runs) else ""),
            since_ms=task.next_ms,
        )
        for task in facts.tasks
        if task.next_ms is not None
        and facts.now_ms - task.next_ms >= LATE_MS
        and task.paused_by is None
        and task.name not in facts.unheld
    }


def find_unreadable(facts: Facts) -> Found:
    """Find the tasks whose record or schedule this node cannot interpret."""
    return {
        task.name: Fault(f"{facts.node} cannot schedule task {task.name}", task.problem)
        for task in facts.tasks
        if task.problem is not None
    }


def _is_running(runs: tuple[TaskRun, ...]) -> bool:
    return any(run.state is TaskRunState.RUNNING for run in runs)


def unheld(facts: Facts) -> Found:
    """Tasks that no process has."""
    paused = {task.name for task in facts.tasks if task.paused_by is not None}
    return {
        name: Fault(
            f"no process has task {name} for {age(int(seconds))}",
            "it does not run",
            facts.now_ms - int(seconds * 1000),
        )
        for name, seconds in facts.unheld.items()
        if seconds >= UNHELD_S and name not in paused
    }
