"""Which result `run_and_wait` returns, and for how long it waits."""

from __future__ import annotations

import math
from dataclasses import replace
from typing import Any

import pytest

from heroctl_core.errors import CommandRejected, OutcomeUnknown, UsageError
from heroctl_core.tasks.waiting import RunWaiter
from heroctl_core.values.tasks import Task, TaskRun, TaskRunState

TIMEOUT_S = 60
REQUESTED = TaskRun(1000, 1000, 1000, TaskRunState.REQUESTED, by="ann")
RUNNING = replace(REQUESTED, state=TaskRunState.RUNNING, fence=5, backoff_s=10)
AWAITING_RETRY = replace(RUNNING, state=TaskRunState.FAILED, ended_ms=2000)
DONE = replace(RUNNING, state=TaskRunState.DONE, ended_ms=2000)


def find_result(*runs: TaskRun, waited_s: float = 0) -> TaskRun | None:
    """Return the result of REQUESTED in a task with these runs, newest first."""
    task = Task("invoices", "0 3 * * *", "UTC", None, "n1", None, 0, runs, 1, 0, 0)
    return RunWaiter(TIMEOUT_S, 0).find_result(task, REQUESTED, waited_s)


@pytest.mark.parametrize("run", [REQUESTED, RUNNING, AWAITING_RETRY], ids=lambda run: run.state)
def test_caller_waits_while_an_attempt_is_pending(run: TaskRun) -> None:
    assert find_result(run) is None
    with pytest.raises(OutcomeUnknown, match="has not finished after 60 s"):
        find_result(run, waited_s=TIMEOUT_S)


def test_failure_of_the_last_attempt_is_the_result() -> None:
    last = replace(AWAITING_RETRY, attempt=2, backoff_s=None)
    assert find_result(last, AWAITING_RETRY) == last


def test_failure_is_the_result_once_a_newer_run_has_cancelled_its_retry() -> None:
    assert find_result(TaskRun(3000, 3000, 3000), AWAITING_RETRY) == AWAITING_RETRY


@pytest.mark.parametrize(
    "other",
    [replace(DONE, by=None), replace(DONE, due_ms=3000)],
    ids=["scheduled for the same time", "requested later"],
)
def test_result_of_another_run_is_never_returned(other: TaskRun) -> None:
    assert find_result(other, DONE) == DONE
    with pytest.raises(CommandRejected, match="no longer among the last ten runs"):
        find_result(other)


def test_only_an_unknown_task_gets_a_moment_to_register() -> None:
    waiter = RunWaiter(TIMEOUT_S, 0)
    unknown = CommandRejected("not_found", "task invoices does not exist")
    assert waiter.may_still_register(unknown, 1)
    assert not waiter.may_still_register(unknown, TIMEOUT_S / 2)
    assert not waiter.may_still_register(CommandRejected("denied", "ann may not run it"), 1)


@pytest.mark.parametrize("timeout_s", [-1, math.nan, "60"])
def test_invalid_timeout_is_rejected(timeout_s: Any) -> None:
    with pytest.raises(UsageError, match="not a number of seconds"):
        RunWaiter(timeout_s, 0)
