"""`heroctl task`: manage scheduled tasks, each of which runs on one machine at a time."""

from __future__ import annotations

import os
import signal
import subprocess
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final

import click

from heroctl_core import Client, build_path
from heroctl_core.base.clock import parse_duration_s
from heroctl_core.base.formatting import quote_last_argument
from heroctl_core.base.schedule import find_cron_error
from heroctl_core.client.remote_locks import RemoteLocks, RemoteTasks
from heroctl_core.client.threads import start_in_thread
from heroctl_core.errors import HeroctlError, Interrupted, NotApplied, OutcomeUnknown
from heroctl_core.locks.election import Election
from heroctl_core.locks.session import LockSession
from heroctl_core.tasks.declaration import check_time_limits, declare_plan
from heroctl_core.tasks.runner import ActiveRun, TaskRunner, stop_runners
from heroctl_core.tasks.scheduling import TaskHolder
from heroctl_core.values.tasks import DEFAULT_BACKOFF_S, DEFAULT_GRACE_S

from ..cluster import connection
from ..cluster.names import add_name_argument
from ..cluster.pages import fetch_pages
from ..terminal import output, signals, under_lock

_POLL_S: Final = 0.25
_SIGNAL_WAIT_S: Final = 3600.0
_NO_FENCE: Final = 2**62
_NO_LEASE: Final = bytes(16)
_START_TIMEOUT_S: Final = 30.0  # The process that served the task may have just died.


@click.command("list", help="List tasks with their next run, last result and serving process.")
@connection.add_connection_options
def _list_tasks(addr: str | None) -> None:
    columns = ["NAME", "CRON", "ZONE", "NEXT", "LAST", "PROCESS"]

    def build_row(task: dict[str, Any]) -> list[object]:
        output.warn_if_incomplete(task)
        return [
            task["name"],
            task["cron"],
            task["zone"],
            f"paused by {task['paused_by']}" if task["paused_by"] else task["next_at"],
            next((f"{run['state']} {run['due_at']}" for run in task["runs"]), None),
            task["process"],
        ]

    empty_message = "no tasks yet; create one with heroctl task serve, or with cp.task in Python"
    with connection.connect(addr) as client:
        output.print_pages(
            fetch_pages(client, "task"), columns, build_row, empty_message=empty_message
        )


@click.command("history", help="Show a task's last ten runs, including missed ones.")
@add_name_argument("task")
@connection.add_connection_options
def _show_task_history(addr: str | None, name: str) -> None:
    with connection.connect(addr) as client:
        task = connection.read_with_stale_fallback(client, build_path("tasks", name)).body
    output.warn_if_incomplete(task)
    runs = task["runs"]
    columns = ["DUE", "STATE", "STARTED", "ENDED", "PROCESS", "BY", "ERROR"]
    rows = [
        [
            _format_due_times(run),
            run["state"],
            run["noted_at"] if run["fence"] else None,
            run["ended_at"],
            run["runner"],
            run["by"],
            run["error"],
        ]
        for run in runs
    ]
    output.print_result(
        runs,
        text=lambda: output.print_table(
            columns, rows, empty_message=f"task {name} has not run yet"
        ),
    )


def _format_due_times(run: Mapping[str, Any]) -> str:
    """Format a run's due time, or the range of due times that the entry covers."""
    first, last = run["first_at"], run["due_at"]
    return str(last) if first == last else f"{first} to {last}"


@click.command(
    "run", help="Run a task now and wait for it to finish. It runs in the process that serves it."
)
@add_name_argument("task")
@connection.add_connection_options
def _run_task_now(addr: str | None, name: str) -> None:
    with connection.connect(addr) as client:
        try:
            requested = client.request("POST", build_path("task-run", name), body={}).body
            run = _wait_for_manual_run(client, name, requested["due_at"])
        except KeyboardInterrupt as interrupt:
            command = f"heroctl task history {quote_last_argument(name)}"
            hint = f"the requested run is not canceled; see: {command}"
            raise Interrupted("interrupted", hint=hint) from interrupt
        except OutcomeUnknown as error:
            error.hint = (
                f"heroctl task history {quote_last_argument(name)} "
                "shows whether the run was requested"
            )
            raise
    output.print_result(run, text=lambda: output.print_line(f"task {name}: {run['state']}"))
    if run["state"] != "done":
        raise HeroctlError(f"the run of task {name} ended in state {run['state']}: {run['error']}")


def _wait_for_manual_run(client: Client, name: str, due_at: str) -> dict[str, Any]:
    """Wait for the manual run requested at `due_at` to finish, and return it."""
    deadline_s = time.monotonic() + _START_TIMEOUT_S
    while True:
        task = client.get(build_path("tasks", name)).body
        run = next((r for r in task["runs"] if r["by"] and r["due_at"] == due_at), None)
        if run is None:
            raise HeroctlError(f"the run requested at {due_at} is no longer in the task's history")
        is_retried = run is task["runs"][0] and run["state"] == "failed"
        is_retried = is_retried and run.get("backoff_s") is not None
        if run["state"] not in ("requested", "running") and not is_retried:
            return dict(run)
        if run["state"] != "running" and not task["process"] and time.monotonic() > deadline_s:
            raise NotApplied(
                f"no process serves task {name}: it will run as soon as one does",
                hint="start the service that defines it, or run heroctl task serve",
            )
        time.sleep(_POLL_S)


@click.command("pause", help="Pause a task's scheduled runs until it is resumed.")
@add_name_argument("task")
@connection.add_connection_options
def _pause_task(addr: str | None, name: str) -> None:
    _set_paused(addr, name, is_paused=True)


@click.command("resume", help="Resume a paused task, starting at its next due time.")
@add_name_argument("task")
@connection.add_connection_options
def _resume_task(addr: str | None, name: str) -> None:
    _set_paused(addr, name, is_paused=False)


def _set_paused(addr: str | None, name: str, *, is_paused: bool) -> None:
    with connection.connect(addr) as client:
        client.request("PUT", build_path("task-pause", name), body={"paused": is_paused})
    state = "paused; use heroctl task resume to resume it" if is_paused else "resumed"
    result = {"kind": "task", "name": name, "paused": is_paused}
    output.print_result(result, text=lambda: output.print_line(f"task {name}: {state}"))


@click.command("delete", help="Delete a task that is no longer served by any process.")
@add_name_argument("task")
@click.option("--yes", is_flag=True, help="Do not ask for confirmation.")
@connection.add_connection_options
def _delete_task(addr: str | None, name: str, *, yes: bool) -> None:
    output.confirm(f"delete task {name} and its history?", yes=yes)
    with connection.connect(addr) as client:
        client.request("DELETE", build_path("tasks", name))
    result = {"kind": "task", "name": name}
    output.print_result(result, text=lambda: output.print_line(f"task {name}: deleted"))


def _parse_interval(text: str) -> timedelta:
    if (seconds := parse_duration_s(text)) is None:
        raise ValueError(f"{text!r} is not a duration such as 30s, 5m, 2h or 7d")
    return timedelta(seconds=seconds)


@click.command(
    "serve",
    help="Run a command on a schedule, on one machine at a time. CRON is a cron expression or "
    "@hourly, @daily, @weekly, @monthly or @yearly; omit it with --every or --at. In the "
    "command's environment, HEROCTL_TASK_DUE is the scheduled time and HEROCTL_LOCK_FENCE is a "
    "fencing token.",
)
@click.argument("name")
@click.argument("cron", required=False)
@click.argument("command", nargs=-1, type=click.UNPROCESSED)
@click.option(
    "--every", type=_parse_interval, metavar="DURATION",
    help="Run at a fixed interval, such as 30s, 5m, 2h or 7d.",
)  # fmt: skip
@click.option(
    "--at", type=datetime.fromisoformat, metavar="TIME",
    help="Run once, at a time such as 2027-01-01T03:00:00Z.",
)  # fmt: skip
@click.option("--zone", default="UTC", show_default=True, help="The time zone of CRON.")
@click.option(
    "--late", type=click.IntRange(min=0), metavar="SECONDS",
    help="Maximum delay with which a missed run still starts (default: no limit).",
)  # fmt: skip
@click.option(
    "--on-lost", type=click.Choice(["leave", "again"]), default="leave", show_default=True,
    help="Whether to leave a run unfinished or run it again if its machine is lost.",
)  # fmt: skip
@click.option(
    "--max", "max_s", type=click.FloatRange(min=1), metavar="SECONDS",
    help="Stop a run that takes longer than this.",
)  # fmt: skip
@click.option("--retries", default=0, show_default=True, help="How often to retry a failed run.")
@click.option(
    "--backoff", "backoff_s", default=DEFAULT_BACKOFF_S, show_default=True, metavar="SECONDS",
    help="The delay before the first retry. It doubles each time.",
)  # fmt: skip
@click.option(
    "--grace", "grace_s", default=DEFAULT_GRACE_S, show_default=True, metavar="SECONDS",
    help="How long a run may continue after SIGTERM or Ctrl-C. A second signal stops it.",
)  # fmt: skip
@connection.add_connection_options
def _serve_task(
    addr: str | None,
    name: str,
    cron: str | None,
    command: tuple[str, ...],
    *,
    every: timedelta | None,
    at: datetime | None,
    zone: str,
    late: int | None,
    on_lost: str,
    max_s: float | None,
    retries: int,
    backoff_s: float,
    grace_s: float,
) -> None:
    """Serve a scheduled task until a signal arrives.

    In the command's environment, HEROCTL_TASK_DUE is the scheduled time of the run, and
    HEROCTL_LOCK_FENCE increases with each machine that takes over the task.
    """
    context, process = click.get_current_context(), connection.get_process_name()
    # With --every or --at, the word after the name starts the command, unless it is a schedule.
    has_option = every is not None or at is not None
    if has_option and cron and not cron.startswith("@") and find_cron_error(cron):
        command, cron = (cron, *command), None
    if not command:
        raise click.UsageError("Missing argument 'COMMAND...'.")
    plan = declare_plan(cron, every, at, zone, late, on_lost, retries, backoff_s)
    check_time_limits(max_s, grace_s)
    calls = connection.connect(addr)._calls

    def execute_run(run: ActiveRun) -> None:
        with context.scope(cleanup=False):
            if code := _run_task_command(run, command):
                raise HeroctlError(f"{command[0]} exited with code {code}")

    locks, tasks = RemoteLocks(calls), RemoteTasks(calls)
    runner = TaskRunner(name, execute_run, plan, max_s, tasks, process, grace_s)
    # These two calls change nothing. They report invalid arguments and missing permissions
    # immediately.
    locks.renew({_NO_LEASE: runner.lock}, ()).result()
    tasks.claim(name, plan, TaskHolder(process, _NO_FENCE))

    signal_queue = signals.create_signal_queue(signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    session = LockSession(locks, process)
    election = Election(session, runner.lock, runner.run_while_held)
    output.print_notice(f"task {name}: {plan.schedule.describe()}; press Ctrl-C to stop serving it")
    while signals.wait_for_signal(signal_queue, _SIGNAL_WAIT_S) is None:
        pass
    stopping = start_in_thread(lambda: stop_runners([runner]))
    stopping.add_done_callback(lambda _: signal_queue.put(0))
    if signals.wait_for_signal(signal_queue, 1.0) is None:
        output.print_notice(f"task {name}: the run may finish; press Ctrl-C again to stop it")
        signal_queue.get()
    election.close()
    session.close()
    tasks.close()
    locks.close()


def _run_task_command(run: ActiveRun, command: Sequence[str]) -> int:
    """Run the task's command and return its exit code. Raise LockLost if it was stopped."""
    due = run.due.isoformat(timespec="seconds")
    child = under_lock.start_command(
        run.lock, command, own_process_group=True, HEROCTL_TASK_DUE=due
    )

    def wait_for_child(seconds: float) -> None:
        with suppress(subprocess.TimeoutExpired):
            child.wait(seconds)

    return under_lock.supervise_command(
        child, run.lock, partial(os.killpg, child.pid), wait_for_child
    )


command = click.Group(
    name="task",
    help="Manage scheduled tasks (cluster-wide cron).",
    commands=[
        _list_tasks,
        _show_task_history,
        _run_task_now,
        _pause_task,
        _resume_task,
        _delete_task,
        _serve_task,
    ],
)
