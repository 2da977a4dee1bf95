"""A task of one process: what is claimed runs once, and its end is told, whatever becomes of the
lock."""

from __future__ import annotations

import math
import threading
from asyncio import CancelledError
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from heroctl_core.errors import CommandRejected, HeroctlError, LockLost, NotApplied
from heroctl_core.tasks import runner
from heroctl_core.tasks.records import TaskRun, TaskRunState
from heroctl_core.tasks.runner import ActiveRun, TaskRunner
from heroctl_core.tasks.scheduling import TaskHolder, TaskPlan, build_plan

PLAN = build_plan("0 3 * * *", "Europe/Berlin", None, "leave")
DUE_MS = 1_792_882_800_000
RUN = TaskRun(DUE_MS, DUE_MS, DUE_MS, runner="n1", fence=5)


class FakeLock:
    """Held until somebody loses it."""

    fence = 5

    def __init__(self) -> None:
        self.lost = threading.Event()

    @property
    def is_held(self) -> bool:
        return not self.lost.is_set()

    def check(self) -> None:
        if not self.is_held:
            raise LockLost("lost")

    def lose(self, _why: str) -> None:
        self.lost.set()


class FakeDesk:
    """Gives out what is there, and remembers the ends. `faults` come first."""

    def __init__(self, lock: FakeLock, *runs: TaskRun) -> None:
        self._lock, self._runs = lock, [*runs]
        self.faults: list[HeroctlError] = []
        self.ends: list[tuple[TaskRunState, str | None]] = []

    def claim(self, name: str, plan: TaskPlan, holder: TaskHolder) -> TaskRun | None:
        assert (name, plan, holder) == ("invoices", PLAN, TaskHolder("n1", 5))
        if not self._runs:
            self._lock.lose("nothing is left to do")
            return None
        return self._runs.pop(0)

    def record_end(self, _: str, run: TaskRun, state: TaskRunState, error: str | None) -> None:
        assert run.fence == 5
        if self.faults:
            raise self.faults.pop()
        self.ends.append((state, error))


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "_POLL_INTERVAL_S", 0.001)


@pytest.fixture
def lock() -> Iterator[FakeLock]:
    made = FakeLock()
    yield made
    made.lose("the test is over")


def hold(
    lock: FakeLock, desk: FakeDesk, work: Callable[[ActiveRun], object], max_s: float | None = None
) -> list[tuple[TaskRunState, str | None]]:
    TaskRunner("invoices", work, PLAN, max_s, desk, "n1").run_while_held(lock)
    return desk.ends


def test_a_run_knows_its_time_and_its_fence(lock: FakeLock) -> None:
    """The time in the zone of the task, so that its date is the night that is meant."""
    seen: list[ActiveRun] = []
    assert hold(lock, FakeDesk(lock, RUN), seen.append) == [(TaskRunState.DONE, None)]
    assert seen[0].due == datetime(2026, 10, 25, 1, 0, tzinfo=ZoneInfo("Europe/Berlin"))
    assert (seen[0].fence, seen[0].attempt) == (5, 1)


def test_what_the_function_raises_is_on_record(lock: FakeLock) -> None:
    """Also when it would end a program, or was a coroutine that somebody cancelled: a run without a
    word would be begun again."""
    errors = [ValueError("no such customer"), SystemExit(3), CancelledError("by a timeout")]

    def work(run: ActiveRun) -> None:
        raise errors[run.attempt - 1]

    runs = (replace(RUN, attempt=attempt) for attempt in (1, 2, 3))
    assert hold(lock, FakeDesk(lock, *runs), work) == [
        (TaskRunState.FAILED, "ValueError: no such customer"),
        (TaskRunState.FAILED, "SystemExit: 3"),
        (TaskRunState.FAILED, "CancelledError: by a timeout"),
    ]


def test_error_with_a_lone_surrogate_is_recorded_escaped(lock: FakeLock) -> None:
    def work(_: ActiveRun) -> None:
        raise ValueError("no file \udcff")

    assert hold(lock, FakeDesk(lock, RUN), work) == [
        (TaskRunState.FAILED, "ValueError: no file \\udcff")
    ]


def test_a_run_may_take_for_ever(lock: FakeLock) -> None:
    """No clock of the machine counts so far."""
    assert hold(lock, FakeDesk(lock, RUN), lambda _: None, math.inf) == [(TaskRunState.DONE, None)]


def test_the_end_is_told_until_it_is_known(lock: FakeLock) -> None:
    """There may be no quorum for a while. What can never be noted does not run again."""
    desk = FakeDesk(lock, RUN)
    desk.faults = [NotApplied("no quorum")] * 3
    assert hold(lock, desk, lambda _: None) == [(TaskRunState.DONE, None)]
    lock, runs = FakeLock(), []
    desk = FakeDesk(lock, RUN, RUN)
    desk.faults = [CommandRejected("denied", "n1 may not write task invoices")]
    assert hold(lock, desk, runs.append) == []
    assert len(runs) == 1


def test_a_run_that_hangs_is_told_so_and_others_have_the_next(lock: FakeLock) -> None:
    """It learns of it at its next check; until it ends this process has no other."""
    seen: list[str] = []

    def work(run: ActiveRun) -> None:
        lock.lost.wait()
        try:
            run.check()
        except LockLost:
            seen.append("stopped")

    ends = hold(lock, FakeDesk(lock, RUN, RUN), work, max_s=0.01)
    assert ends == [(TaskRunState.FAILED, "the run took longer than 0.01 s")]
    assert seen == ["stopped"]


def test_a_run_that_stops_because_the_task_was_lost_is_left_to_the_next(lock: FakeLock) -> None:
    """It may begin it again. Another lock that was lost meanwhile is a failure like any other."""

    def work(run: ActiveRun) -> None:
        if run.attempt == 2:
            lock.lose("cut off")
        raise LockLost("lost")

    again = TaskRun(DUE_MS, DUE_MS, DUE_MS, runner="n1", fence=5, attempt=2)
    assert hold(lock, FakeDesk(lock, RUN, again), work) == [(TaskRunState.FAILED, "lost")]


def test_who_loses_the_lock_goes_on_to_the_end_of_the_run(lock: FakeLock) -> None:
    """What came of it is told all the same."""
    desk = FakeDesk(lock, RUN, RUN)
    assert hold(lock, desk, lambda _: lock.lose("cut off")) == [(TaskRunState.DONE, None)]
