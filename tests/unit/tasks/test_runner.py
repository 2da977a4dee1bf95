"""The task runner executes each claimed run once and records its result."""

from __future__ import annotations

import math
import sys
import threading
from asyncio import CancelledError
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from datetime import datetime
from zoneinfo import ZoneInfo

import pytest

from heroctl_core.errors import CommandRejected, HeroctlError, LockLost, NotApplied
from heroctl_core.tasks import runner
from heroctl_core.tasks.runner import ActiveRun, TaskRunner
from heroctl_core.tasks.scheduling import TaskHolder, TaskPlan, build_plan
from heroctl_core.values.tasks import TaskRun, TaskRunState
from tests.harness.injectors.refused_threads import refuse_threads
from tests.harness.polling import DEADLINE_S, wait

PLAN = build_plan("0 3 * * *", "Europe/Berlin", None, "leave")
DUE_MS = 1_792_882_800_000
RUN = TaskRun(DUE_MS, DUE_MS, DUE_MS, runner="n1", fence=5)


class FakeLock:
    """A lock that is held until `lose` is called."""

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

    def _wait_for_renewal(self, *_: object) -> bool:
        return self.is_held


class FakeTaskService:
    """A task service that hands out runs and records results, after raising any `faults`."""

    def __init__(self, lock: FakeLock, *runs: TaskRun, plan: TaskPlan = PLAN) -> None:
        self._lock = lock
        self._runs = [*runs]
        self.plan = plan
        self.stopping: list[TaskRun] = []
        self.faults: list[HeroctlError] = []
        self.ends: list[tuple[TaskRunState, str | None]] = []

    def _plan_claim(self, *_: object) -> float:
        return 0.0

    def _claim(self, name: str, plan: TaskPlan, holder: TaskHolder) -> TaskRun | None:
        assert (name, plan, holder) == ("invoices", self.plan, TaskHolder("n1", 5))
        if not self._runs:
            self._lock.lose("nothing is left to do")
            return None
        return self._runs.pop(0)

    def _record_end(self, _: str, run: TaskRun, state: TaskRunState, error: str | None) -> None:
        assert run.fence == 5
        if self.faults:
            raise self.faults.pop()
        self.ends.append((state, error))

    def _record_stopping(self, _: str, run: TaskRun) -> None:
        self.stopping.append(run)


@pytest.fixture(autouse=True)
def _poll_quickly(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(runner, "_POLL_INTERVAL_S", 0.001)


@pytest.fixture
def lock() -> Iterator[FakeLock]:
    created = FakeLock()
    yield created
    created.lose("the test is over")


def run_task(
    lock: FakeLock,
    service: FakeTaskService,
    work: Callable[[ActiveRun], object],
    max_s: float | None = None,
) -> list[tuple[TaskRunState, str | None]]:
    TaskRunner("invoices", work, service.plan, max_s, service, "n1").run_while_held(lock)
    return service.ends


def test_run_has_its_local_due_time_and_fencing_token(lock: FakeLock) -> None:
    seen: list[ActiveRun] = []
    assert run_task(lock, FakeTaskService(lock, RUN), seen.append) == [(TaskRunState.DONE, None)]
    assert seen[0].due == datetime(2026, 10, 25, 1, 0, tzinfo=ZoneInfo("Europe/Berlin"))
    assert (seen[0].fence, seen[0].attempt) == (5, 1)


def test_any_exception_is_recorded_as_a_failure(lock: FakeLock) -> None:
    """This includes SystemExit and CancelledError, because a run without a result is repeated."""
    errors = [ValueError("no such customer"), SystemExit(3), CancelledError("by a timeout")]

    def work(run: ActiveRun) -> None:
        raise errors[run.attempt - 1]

    runs = (replace(RUN, attempt=attempt) for attempt in (1, 2, 3))
    assert run_task(lock, FakeTaskService(lock, *runs), work) == [
        (TaskRunState.FAILED, "ValueError: no such customer"),
        (TaskRunState.FAILED, "SystemExit: 3"),
        (TaskRunState.FAILED, "CancelledError: by a timeout"),
    ]


def test_error_with_a_lone_surrogate_is_recorded_escaped(lock: FakeLock) -> None:
    def work(_: ActiveRun) -> None:
        raise ValueError("no file \udcff")

    assert run_task(lock, FakeTaskService(lock, RUN), work) == [
        (TaskRunState.FAILED, "ValueError: no file \\udcff")
    ]


def test_infinite_time_limit_is_accepted(lock: FakeLock) -> None:
    assert run_task(lock, FakeTaskService(lock, RUN), lambda _: None, math.inf) == [
        (TaskRunState.DONE, None)
    ]


def test_recording_a_result_is_retried_after_transient_errors(lock: FakeLock) -> None:
    """A run whose result is permanently rejected does not run again."""
    service = FakeTaskService(lock, RUN)
    service.faults = [NotApplied("no quorum")] * 3
    assert run_task(lock, service, lambda _: None) == [(TaskRunState.DONE, None)]
    lock = FakeLock()
    runs = []
    service = FakeTaskService(lock, RUN, RUN)
    service.faults = [CommandRejected("denied", "n1 may not write task invoices")]
    assert run_task(lock, service, runs.append) == []
    assert len(runs) == 1


def test_timed_out_run_fails_and_gives_up_the_lock(lock: FakeLock) -> None:
    """The function notices at its next check, and no other run starts here until it returns."""
    seen: list[str] = []

    def work(run: ActiveRun) -> None:
        lock.lost.wait()
        try:
            run.check()
        except LockLost:
            seen.append("stopped")

    ends = run_task(lock, FakeTaskService(lock, RUN, RUN), work, max_s=0.01)
    assert ends == [(TaskRunState.FAILED, "the run took longer than 0.01 s")]
    assert seen == ["stopped"]


def test_run_aborted_by_losing_the_task_lock_records_no_result(lock: FakeLock) -> None:
    """The next holder may repeat it. Losing any other lock is an ordinary failure."""

    def work(run: ActiveRun) -> None:
        if run.attempt == 2:
            lock.lose("cut off")
        raise LockLost("lost")

    again = TaskRun(DUE_MS, DUE_MS, DUE_MS, runner="n1", fence=5, attempt=2)
    assert run_task(lock, FakeTaskService(lock, RUN, again), work) == [
        (TaskRunState.FAILED, "lost")
    ]


def test_run_that_finishes_after_losing_the_lock_is_recorded(lock: FakeLock) -> None:
    service = FakeTaskService(lock, RUN, RUN)
    assert run_task(lock, service, lambda _: lock.lose("cut off")) == [(TaskRunState.DONE, None)]


def test_run_that_fails_after_losing_the_lock_is_recorded(lock: FakeLock) -> None:
    def work(_: ActiveRun) -> None:
        lock.lose("cut off")
        raise ValueError("no such customer")

    ends = run_task(lock, FakeTaskService(lock, RUN), work)
    assert ends == [(TaskRunState.FAILED, "ValueError: no such customer")]


@pytest.mark.parametrize(
    ("is_repeated", "is_closing", "announced"),
    [(True, True, [RUN]), (True, False, []), (False, True, [])],
)
def test_attempt_is_spared_only_if_a_shutdown_ends_a_repeatable_run(
    lock: FakeLock, is_repeated: bool, is_closing: bool, announced: list[TaskRun]
) -> None:
    """A run that crashes its process must use up its attempts."""

    def work(run: ActiveRun) -> None:
        if is_closing:
            task.begin_shutdown()
        lock.lose("cut off")
        run.check()

    service = FakeTaskService(lock, RUN, plan=replace(PLAN, is_repeated=is_repeated))
    task = TaskRunner("invoices", work, service.plan, None, service, "n1")
    task.run_while_held(lock)
    assert service.stopping == announced


def test_shutdown_does_not_take_a_pending_result_for_running_code(
    lock: FakeLock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """During an outage, closing would otherwise wait for the whole grace period."""
    threads = []

    def close_during_the_request(*_: object) -> None:
        threads.append(task.begin_shutdown().list_threads())

    service = FakeTaskService(lock, RUN)
    monkeypatch.setattr(service, "_record_end", close_during_the_request)
    task = TaskRunner("invoices", lambda _: None, PLAN, None, service, "n1")
    task.run_while_held(lock)
    assert threads == [[]]
    assert task.begin_shutdown().list_threads() == []


def test_stopped_runner_starts_no_further_run(lock: FakeLock) -> None:
    service = FakeTaskService(lock, RUN, RUN)
    task = TaskRunner("invoices", lambda _: task.stop(), PLAN, None, service, "n1")
    task.run_while_held(lock)
    assert service.ends == [(TaskRunState.DONE, None)]


def test_parent_of_a_reloader_starts_no_run(
    lock: FakeLock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(sys.modules, "django.utils.autoreload", sys)
    monkeypatch.setattr(sys, "argv", ["manage.py", "runserver"])
    monkeypatch.delenv("RUN_MAIN", raising=False)
    assert run_task(lock, FakeTaskService(lock, RUN), lambda _: None) == []


def test_heroctl_error_is_logged_with_its_traceback(
    lock: FakeLock, caplog: pytest.LogCaptureFixture
) -> None:
    def read_price(_: ActiveRun) -> None:
        raise NotApplied("no quorum")

    assert run_task(lock, FakeTaskService(lock, RUN), read_price) == [("failed", "no quorum")]
    assert "in read_price" in caplog.text


def test_claimed_run_waits_for_a_thread(lock: FakeLock) -> None:
    with ThreadPoolExecutor() as pool, refuse_threads("heroctl-task") as refused:
        ends = pool.submit(run_task, lock, FakeTaskService(lock, RUN), lambda _: None)
        wait(lambda: refused)
    assert ends.result() == [(TaskRunState.DONE, None)]


def test_run_that_never_gets_a_thread_fails_and_frees_the_task(
    lock: FakeLock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runner, "_THREAD_WAIT_S", 0.0)
    with refuse_threads():
        ends = run_task(lock, FakeTaskService(lock, RUN, RUN), lambda _: None)
    assert ends == [(TaskRunState.FAILED, "the process cannot start another thread")]


@pytest.mark.parametrize("cause", ["shutdown", "lost lock"])
def test_run_stops_waiting_for_a_thread_when_it_may_no_longer_start(
    lock: FakeLock, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    monkeypatch.setattr(runner, "_THREAD_WAIT_S", math.inf)
    service = FakeTaskService(lock, RUN)
    task = TaskRunner("invoices", lambda _: None, PLAN, None, service, "n1")
    with ThreadPoolExecutor() as pool, refuse_threads("heroctl-task") as refused:
        running = pool.submit(task.run_while_held, lock)
        wait(lambda: refused)
        if cause == "shutdown":
            task.begin_shutdown()
        else:
            lock.lose("cut off")
        running.result(DEADLINE_S)
    assert service.ends == [(TaskRunState.FAILED, "the process cannot start another thread")]
