"""Scheduled tasks in a service that embeds a node."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import ActiveRun, CommandRejected, ControlPlane, Lock, TaskRunState, UsageError

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    directory: Path = tmp_path_factory.mktemp("tasks")
    with ControlPlane.open(data_dir=directory) as plane:
        yield plane


def test_task_runs_and_writes_under_its_lock(plane: ControlPlane) -> None:
    ended = threading.Event()
    with plane.watch("tasks/") as watch:

        @plane.task("invoices", "0 3 * * *", zone="Europe/Berlin", max_s=60)
        def invoices(run: ActiveRun) -> None:
            run.check()
            plane.transaction([plane.settings.put_command("by", run.fence)], under=run.lock)
            ended.set()

        next(iter(watch))  # The task is now registered.
        plane.tasks.run("invoices")
        assert ended.wait(30)
        done = next(item.value for item in watch if item.value.done_ms)
    assert [run.state for run in done.runs] == [TaskRunState.DONE]
    assert plane.settings.get("by").value == done.runs[0].fence


def test_time_limits_may_be_timedeltas(plane: ControlPlane) -> None:
    limit = timedelta(milliseconds=100)
    plane.task("slow", "@yearly", max_s=limit, grace_s=limit)(lambda run: run.lock.lost.wait())
    assert plane.tasks.run_and_wait("slow").state == TaskRunState.FAILED


@pytest.mark.parametrize(
    ("overrides", "message"),
    [
        ({"cron": "0 3 * *"}, "has 4 fields"),
        ({"zone": "Mars"}, "not a time zone"),
        ({"on_lost": "panic"}, "allowed: leave, again"),
        ({"max_s": 0}, "max_s is 0"),
        ({"name": "a//b"}, "task name"),
        ({"name": "a" * 250}, "lock name 'task/a+' has 255 bytes"),
    ],
)
def test_invalid_task_is_rejected_at_registration(
    plane: ControlPlane, overrides: dict[str, Any], message: str
) -> None:
    with pytest.raises((CommandRejected, UsageError), match=message):
        plane.task(**{"name": "mails", "cron": "0 3 * * *", **overrides})(print)
    with pytest.raises(CommandRejected, match="lock name 'a//b'"):
        plane.elect("a//b", print)


def test_task_takes_exactly_one_synchronous_function(plane: ControlPlane) -> None:

    async def wrong(_: ActiveRun) -> None:
        """Do nothing, because no thread would await this coroutine."""

    with pytest.raises(UsageError, match="not a synchronous function"):
        plane.task("mails", "0 3 * * *")(wrong)  # type: ignore[type-var]
    plane.task("mails", "0 3 * * *")(print)
    with pytest.raises(UsageError, match="task mails is already registered in this process"):
        plane.task("mails", "0 3 * * *")(print)


def test_closing_the_node_ends_all_elections_together(tmp_path: Path) -> None:
    started = threading.Barrier(3)
    lost = threading.Barrier(2)
    ended = []

    def work(lock: Lock) -> None:
        started.wait(10)
        lock.lost.wait()
        lost.wait(10)  # This fails unless the other lock is lost too.
        ended.append(lock.name)

    with ControlPlane.open(data_dir=tmp_path) as plane:
        for name in ("a", "b"):
            plane.elect(name, work)
        started.wait(10)
    assert sorted(ended) == ["a", "b"]
