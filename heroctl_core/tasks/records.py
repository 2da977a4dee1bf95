"""What a cluster remembers of a scheduled task, as values. Pure.

Nobody registers a task: the process that holds its lock plans by its own schedule, and writes down
here what it decided before anything runs.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import asdict, dataclass
from typing import Any, Final

from ..base.codec import pack_canonical, unpack
from ..values.tasks import TaskRun as TaskRun
from ..values.tasks import TaskRunState as TaskRunState
from ..values.value import record_of

RUNS: Final = 10  # are remembered of each task


@dataclass(frozen=True, slots=True)
class Record:
    """What is kept of one task. Every due time up to `settled_ms` has a run or a word, as was
    decided at `noted_ms`; those since then are still to come, or missed."""

    cron: str
    zone: str
    settled_ms: int
    noted_ms: int
    epoch: int = 0  # see StateMachine.epoch; another one after a restore
    paused_by: str | None = None  # None: it is not paused
    done_ms: int = 0  # when a run that was done ended last; 0: there was none
    runs: tuple[TaskRun, ...] = ()  # the newest first
    # Who asked for runs by hand, the newest first: the id of the request, and its run's due_ms.
    asked: tuple[tuple[bytes, int], ...] = ()

    @property
    def requested(self) -> TaskRun | None:
        """The run by hand that still waits, None: there is none."""
        return next((run for run in self.runs if run.state is TaskRunState.REQUESTED), None)

    def asked_by(self, request_id: bytes) -> TaskRun | None:
        """The run by hand for which that request asked, None: it did not, or that is forgotten."""
        due_ms = dict(self.asked).get(request_id)
        return next((run for run in self.runs if run.by and run.due_ms == due_ms), None)

    def begun_by(self, fence: int) -> TaskRun | None:
        """The run that is under way under that lock, None: there is none."""
        mine = (
            run for run in self.runs if run.state is TaskRunState.RUNNING and run.fence == fence
        )
        return next(mine, None)

    def to_bytes(self) -> bytes:
        """As a row has it."""
        return pack_canonical({**asdict(self), "runs": [kept(run) for run in self.runs]})

    @classmethod
    def of_bytes(cls, data: bytes) -> Record:
        """The record of `to_bytes`; what a newer release keeps beside it is left out."""
        kept = unpack(data)
        asked = tuple(map(tuple, kept.get("asked", ())))  # none of an older release
        return record_of(cls, {**kept, "runs": tuple(map(run_of, kept["runs"])), "asked": asked})


def kept(run: TaskRun) -> dict[str, Any]:
    """The run as a record has it, and as its process gets it."""
    return {**asdict(run), "state": run.state.value}


def run_of(kept: Mapping[str, Any]) -> TaskRun:
    """The run that `kept` gave; KeyError, TypeError or ValueError for anything else."""
    return record_of(TaskRun, {**kept, "state": TaskRunState(kept["state"])})
