"""`heroctl task`: scheduled tasks, each once in the cluster."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

import click

from heroctl_core.base.formatting import as_last_argument
from heroctl_core.client.http_client import Client, path_of
from heroctl_core.client.remote_locks import RemoteLocks, RemoteTasks
from heroctl_core.errors import HeroctlError, Interrupted, NotApplied, OutcomeUnknown
from heroctl_core.locks.election import Election
from heroctl_core.locks.session import Session
from heroctl_core.tasks.runner import ActiveRun, TaskRunner
from heroctl_core.tasks.scheduling import Holder, plan_of

from ..cluster import connection
from ..cluster.names import name_argument
from ..cluster.pages import pages
from ..terminal import output, signals, under_lock

_POLL_S: Final = 0.25
_LONG_S: Final = 3600.0
_NO_FENCE: Final = 2**62
_NO_LEASE: Final = bytes(16)
_BEGIN_TIMEOUT_S: Final = 30.0  # the process that had it may have died just now


@click.command("list", help="All tasks: when each is due, how the last run went, who has it.")
@connection.online
def _list(addr: str | None) -> None:
    columns = ["NAME", "CRON", "ZONE", "NEXT", "LAST", "PROCESS"]

    def row(task: dict[str, Any]) -> list[object]:
        output.warn_of_problem(task)
        return [
            task["name"],
            task["cron"],
            task["zone"],
            f"paused by {task['paused_by']}" if task["paused_by"] else task["next_at"],
            next((f"{run['state']} {run['due_at']}" for run in task["runs"]), None),
            task["process"],
        ]

    none = "no tasks yet: a service has some with cp.task, and heroctl task serve makes one"
    with connection.connect(addr) as client:
        output.emit_pages(pages(client, "task"), columns, row, none=none)


@click.command("history", help="The last ten runs of a task, and the times that had none.")
@name_argument("task")
@connection.online
def _history(addr: str | None, name: str) -> None:
    with connection.connect(addr) as client:
        task = connection.read(client, path_of("tasks", name)).body
    output.warn_of_problem(task)
    runs = task["runs"]
    columns = ["DUE", "STATE", "BEGAN", "ENDED", "PROCESS", "BY", "ERROR"]
    rows = [
        [
            _span(run),
            run["state"],
            run["noted_at"] if run["fence"] else None,
            run["ended_at"],
            run["runner"],
            run["by"],
            run["error"],
        ]
        for run in runs
    ]
    output.emit(runs, text=lambda: output.table(columns, rows, none=f"task {name} did not run yet"))


def _span(run: Mapping[str, Any]) -> str:
    """The due time, or the first and the last of those for which it stands."""
    first, last = run["first_at"], run["due_at"]
    return str(last) if first == last else f"{first} to {last}"


@click.command("run", help="Run a task now, in the process that has it, and wait for the end.")
@name_argument("task")
@connection.online
def _run(addr: str | None, name: str) -> None:
    with connection.connect(addr) as client:
        try:
            asked = client.write("POST", path_of("task-run", name), {}, retry=False).body
            run = _ended(client, name, asked["due_at"])
        except KeyboardInterrupt as stop:
            command = f"heroctl task history {as_last_argument(name)}"
            hint = f"what was asked for runs all the same: {command}"
            raise Interrupted("interrupted", hint=hint) from stop
        except OutcomeUnknown as error:
            error.hint = (
                f"heroctl task history {as_last_argument(name)} shows whether it was asked for"
            )
            raise
    output.emit(run, text=lambda: output.line(f"task {name}: {run['state']}"))
    if run["state"] != "done":
        raise HeroctlError(f"the run of task {name} is {run['state']}: {run['error']}")


def _ended(client: Client, name: str, due_at: str) -> dict[str, Any]:
    """The run by hand that was asked for then, when it is over."""
    until_s = time.monotonic() + _BEGIN_TIMEOUT_S
    while True:
        task = client.get(path_of("tasks", name)).body
        run = next((r for r in task["runs"] if r["by"] and r["due_at"] == due_at), None)
        if run is None:
            raise HeroctlError(f"nobody knows any more what became of the run of {due_at}")
        if run["state"] not in ("requested", "running"):
            return dict(run)
        if run["state"] == "requested" and not task["process"] and time.monotonic() > until_s:
            raise NotApplied(
                f"no process has task {name}: it runs as soon as one does",
                hint="start the service that has it, or heroctl task serve",
            )
        time.sleep(_POLL_S)


@click.command("pause", help="Keep a task from running by its schedule, until task resume.")
@name_argument("task")
@connection.online
def _pause(addr: str | None, name: str) -> None:
    _set_paused(addr, name, is_paused=True)


@click.command("resume", help="Let a paused task run again, from its next due time on.")
@name_argument("task")
@connection.online
def _resume(addr: str | None, name: str) -> None:
    _set_paused(addr, name, is_paused=False)


def _set_paused(addr: str | None, name: str, *, is_paused: bool) -> None:
    with connection.connect(addr) as client:
        client.write("PUT", path_of("task-pause", name), {"paused": is_paused})
    state = "paused; heroctl task resume lets it run again" if is_paused else "runs again"
    result = {"kind": "task", "name": name, "paused": is_paused}
    output.emit(result, text=lambda: output.line(f"task {name}: {state}"))


@click.command("delete", help="Forget a task that no process has any more.")
@name_argument("task")
@click.option("--yes", is_flag=True, help="Do not ask.")
@connection.online
def _delete(addr: str | None, name: str, *, yes: bool) -> None:
    output.confirm(f"delete task {name} and its history?", yes=yes)
    with connection.connect(addr) as client:
        client.write("DELETE", path_of("tasks", name))
    result = {"kind": "task", "name": name}
    output.emit(result, text=lambda: output.line(f"task {name}: deleted"))


@click.command("serve", help="Run a command whenever CRON says so, on one machine of all.")
@click.argument("name")
@click.argument("cron")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@click.option("--zone", default="UTC", show_default=True, help="The time zone of CRON.")
@click.option(
    "--late", type=click.IntRange(min=0), metavar="SECONDS",
    help="How late a missed run may still begin. Without it: however late.",
)  # fmt: skip
@click.option(
    "--on-lost", type=click.Choice(["leave", "again"]), default="leave", show_default=True,
    help="What becomes of a run whose machine was lost.",
)  # fmt: skip
@click.option(
    "--max", "max_s", type=click.FloatRange(min=1), metavar="SECONDS",
    help="End a run that takes longer.",
)  # fmt: skip
@connection.online
def _serve(
    addr: str | None,
    name: str,
    cron: str,
    command: tuple[str, ...],
    zone: str,
    late: int | None,
    on_lost: str,
    max_s: float | None,
) -> None:
    """Until a signal comes. HEROCTL_TASK_DUE in the command's environment is the time for which it
    runs, HEROCTL_LOCK_FENCE rises with each machine that has the task."""
    context, process = click.get_current_context(), connection.process_name()
    plan, calls = plan_of(cron, zone, late, on_lost), connection.connect(addr).calls

    def work(run: ActiveRun) -> None:
        with context.scope(cleanup=False):
            if code := _code_of(run, command):
                raise HeroctlError(f"{command[0]} ended with code {code}")

    locks = RemoteLocks(calls)
    runner = TaskRunner(name, work, plan, max_s, RemoteTasks(calls), process)
    # What is mistyped, and a right that is missing, is told at once. Neither has any effect.
    locks.renew({_NO_LEASE: runner.lock}, ()).result()
    RemoteTasks(calls).claim(name, plan, Holder(process, _NO_FENCE))

    came = signals.queue_of(signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    session = Session(locks, process)
    election = Election(session, runner.lock, runner.hold)
    output.say(f"task {name}: {plan.schedule.words()}; Ctrl-C stops it here")
    while signals.next_of(came, _LONG_S) is None:
        pass
    election.close()
    session.close()
    locks.close()


def _code_of(run: ActiveRun, command: Sequence[str]) -> int:
    """The exit code of the command; LockLost when it had to end."""
    due = run.due.isoformat(timespec="seconds")
    child = under_lock.begin(run.lock, command, is_alone=True, HEROCTL_TASK_DUE=due)

    def wait(seconds: float) -> None:
        with suppress(subprocess.TimeoutExpired):
            child.wait(seconds)

    return under_lock.code_of(child, run.lock, partial(os.killpg, child.pid), wait)


command = click.Group(
    name="task",
    help="Scheduled tasks, each once in the cluster.",
    commands=[_list, _history, _run, _pause, _resume, _delete, _serve],
)
