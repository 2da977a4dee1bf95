"""Tasks of a service that carries a node."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import ActiveRun, CommandRejected, ControlPlane, Lock, TaskRunState, UsageError


@pytest.fixture(scope="module")
def plane(tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    folder: Path = tmp_path_factory.mktemp("tasks")
    with ControlPlane.open(data_dir=folder) as plane:
        yield plane


def test_a_function_runs_and_writes_under_its_lock(plane: ControlPlane) -> None:
    """By hand here: nobody waits for the night."""
    ended = threading.Event()
    with plane.watch("tasks/") as watch:

        @plane.task("invoices", "0 3 * * *", zone="Europe/Berlin", max_s=60)
        def invoices(run: ActiveRun) -> None:
            run.check()
            plane.transaction([plane.settings.put_command("by", run.fence)], under=run.lock)
            ended.set()

        next(iter(watch))  # it is known now
        plane.tasks.run("invoices")
        assert ended.wait(30)
        done = next(each.value for each in watch if each.value.done_ms)
    assert [run.state for run in done.runs] == [TaskRunState.DONE]
    assert plane.settings.get("by").value == done.runs[0].fence


@pytest.mark.parametrize(
    ("more", "words"),
    [
        ({"cron": "0 3 * *"}, "has 4 fields"),
        ({"zone": "Mars"}, "not a time zone"),
        ({"on_lost": "panic"}, "allowed: leave, again"),
        ({"max_s": 0}, "max_s is 0"),
        ({"name": "a//b"}, "task name"),
        ({"name": "a" * 250}, "lock name 'task/a+' has 255 bytes"),
    ],
)
def test_a_mistake_is_told_where_it_is_made(
    plane: ControlPlane, more: dict[str, Any], words: str
) -> None:
    """Not in a log, at night."""
    with pytest.raises((CommandRejected, UsageError), match=words):
        plane.task(**{"name": "mails", "cron": "0 3 * * *", **more})(print)
    with pytest.raises(CommandRejected, match="lock name 'a//b'"):
        plane.elect("a//b", print)


def test_a_task_has_one_function_that_a_thread_can_call(plane: ControlPlane) -> None:
    """A coroutine would never run."""

    async def wrong(_: ActiveRun) -> None:
        """Nobody awaits it."""

    with pytest.raises(UsageError, match="not a synchronous function"):
        plane.task("mails", "0 3 * * *")(wrong)  # type: ignore[type-var]
    plane.task("mails", "0 3 * * *")(print)
    with pytest.raises(UsageError, match="task mails is already registered in this process"):
        plane.task("mails", "0 3 * * *")(print)


def test_all_work_ends_at_the_same_time(tmp_path: Path) -> None:
    """Whoever stops a service does not wait for one after the other."""
    begun, lost, ended = threading.Barrier(3), threading.Barrier(2), []

    def work(lock: Lock) -> None:
        begun.wait(10)
        lock.lost.wait()
        lost.wait(10)  # fails unless the other one has lost its lock, too
        ended.append(lock.name)

    with ControlPlane.open(data_dir=tmp_path) as plane:
        for name in ("a", "b"):
            plane.elect(name, work)
        begun.wait(10)
    assert sorted(ended) == ["a", "b"]
