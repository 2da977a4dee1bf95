"""Scheduled tasks and their runs, as values."""

from __future__ import annotations

from dataclasses import asdict, dataclass
from enum import StrEnum
from typing import Any, Final

from ..base.clock import rfc3339_ms, time_as_given
from .value import shown

# Those of a schedule are whole minutes.
_TIMES: Final = {
    "due": time_as_given,
    "first": time_as_given,
    "noted": rfc3339_ms,
    "ended": rfc3339_ms,
}


class TaskRunState(StrEnum):
    """Of one run, or of due times that have none."""

    REQUESTED = "requested"  # by hand; whoever holds the task begins it
    RUNNING = "running"
    DONE = "done"
    FAILED = "failed"  # the function raised, the command ended with a code, or it took too long
    LOST = "lost"  # its process ended or lost the task meanwhile: nobody knows how far it came
    MISSED = "missed"  # nobody was there to begin it in time
    UNKNOWN = "unknown"  # it was due or running when the cluster was restored


@dataclass(frozen=True, slots=True)
class TaskRun:
    """One run of a task, or the word on due times without one. Times are milliseconds since 1970,
    UTC. It stands for all times of the schedule from `first_ms` to `due_ms`; one by hand for none,
    and its `due_ms` is when it was asked for."""

    due_ms: int
    first_ms: int
    noted_ms: int  # when it began, or was given up
    state: TaskRunState = TaskRunState.RUNNING
    ended_ms: int | None = None
    runner: str = ""  # the process, in words
    fence: int = 0  # that of its lock; 0: nothing has begun
    attempt: int = 1
    by: str | None = None  # who asked for one by hand
    error: str | None = None

    @property
    def has_begun(self) -> bool:
        """Whether its work was done, or a part of it."""
        return self.fence > 0

    def to_json(self) -> dict[str, Any]:
        """As the API and the command line show it."""
        shown = asdict(self)
        for name, text in _TIMES.items():
            time_ms = shown.pop(f"{name}_ms")
            shown[f"{name}_at"] = None if time_ms is None else text(time_ms)
        return shown


@dataclass(frozen=True, slots=True)
class Task:
    """A scheduled task as it was at `revision`. Its schedule is that of the process that had it
    last."""

    name: str
    cron: str
    zone: str
    # When it is due; past: it is missed, or waits until a run is over; None: see `problem`.
    next_ms: int | None
    process: str | None  # that has it now, None: none does, so it does not run
    paused_by: str | None  # None: it is not paused
    done_ms: int  # when a run that was done ended last; 0: there was none
    runs: tuple[TaskRun, ...]  # the last ten, the newest first
    revision: int
    created_ms: int
    modified_ms: int
    problem: str | None = None  # why this node cannot show the row completely

    def to_json(self) -> dict[str, Any]:
        """The task as JSON has it; the API puts what the cluster knows into `meta`."""
        told = shown("task", self)
        next_ms, done_ms = told.pop("next_ms"), told.pop("done_ms")
        told["next_at"] = None if next_ms is None else time_as_given(next_ms)
        told["done_at"] = rfc3339_ms(done_ms) if done_ms else None
        return {**told, "runs": [run.to_json() for run in self.runs]}
