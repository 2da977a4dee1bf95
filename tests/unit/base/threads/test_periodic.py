"""Periodic tasks that fail or are paused."""

from __future__ import annotations

import pytest

from heroctl_core.base.threads.periodic import PeriodicRunner, skip_while_paused
from heroctl_core.errors import NoLeader


@pytest.mark.parametrize("error", [NoLeader("nobody leads"), TimeoutError(), KeyError("defect")])
def test_failing_task_does_not_stop_the_others(error: Exception) -> None:
    done: list[str] = []

    def fail() -> None:
        done.append("fail")
        raise error

    runner = PeriodicRunner(fail, lambda: done.append("next"))
    runner.run_all()
    runner.run_all()
    assert done == ["fail", "next"] * 2


def test_only_marked_tasks_are_skipped_while_paused() -> None:
    done: list[str] = []
    paused = [True]

    def expire() -> None:
        done.append("expire")

    pausable = skip_while_paused(lambda: paused[0], expire)
    runner = PeriodicRunner(*pausable, lambda: done.append("always"))
    runner.run_all()
    paused[0] = False
    runner.run_all()
    assert done == ["always", "expire", "always"]
    assert pausable[0].__qualname__ == expire.__qualname__
