"""`heroctl task`: manage scheduled tasks, each of which runs on one machine at a time."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

import click

from heroctl_core import Client
from heroctl_core.base.formatting import quote_last_argument
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import HeroctlError, Interrupted, NotApplied, OutcomeUnknown

from ..cluster import connection
from ..cluster.names import add_name_argument
from ..cluster.pages import fetch_pages
from ..terminal import output
from .task_serve import serve_task

if TYPE_CHECKING:
    from heroctl_core.responses.resources import TaskJson, TaskRunJson

_POLL_S: Final = 0.25
_START_TIMEOUT_S: Final = 30.0  # The process that served the task may have just died.


@click.command("list", help="List tasks with their next run, last result and serving process.")
@connection.add_read_options
def _list_tasks(addr: str | None) -> None:
    columns = ["NAME", "CRON", "ZONE", "NEXT", "LAST", "PROCESS"]

    def build_task_table_row(task: TaskJson) -> list[object]:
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
        pages = fetch_pages(connection.allow_stale_reads(client).tasks)
        output.print_pages(pages, columns, build_task_table_row, empty_message=empty_message)


@click.command("history", help="Show a task's last ten runs, including missed ones.")
@add_name_argument("task")
@connection.add_read_options
def _show_task_history(addr: str | None, name: str) -> None:
    with connection.connect(addr) as client:
        task = connection.allow_stale_reads(client).tasks.get(name)
    output.warn_if_incomplete(task)
    runs = task["runs"]
    columns = ["DUE", "STATE", "STARTED", "ENDED", "PROCESS", "BY", "ERROR"]
    rows = [
        [
            _format_task_run_due_times(run),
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


def _format_task_run_due_times(run: TaskRunJson) -> str:
    first = run["first_at"]
    last = run["due_at"]
    return last if first == last else f"{first} to {last}"


@click.command(
    "run", help="Run a task now and wait for it to finish. It runs in the process that serves it."
)
@add_name_argument("task")
@connection.add_connection_options
def _run_task_now(addr: str | None, name: str) -> None:
    with connection.connect(addr) as client:
        try:
            requested = client.tasks.run(name).to_json()
            run = _wait_for_manual_task_run(client, name, requested["due_at"])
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


def _wait_for_manual_task_run(client: Client, name: str, due_at: str) -> TaskRunJson:
    """Wait for the manual run requested at `due_at` to finish, and return it."""
    deadline_s = time.monotonic() + _START_TIMEOUT_S
    while True:
        task = TypedApi(client).tasks.get(name)
        run = next((r for r in task["runs"] if r["by"] and r["due_at"] == due_at), None)
        if run is None:
            raise HeroctlError(f"the run requested at {due_at} is no longer in the task's history")
        is_retried = run is task["runs"][0] and run["state"] == "failed"
        is_retried = is_retried and run["backoff_s"] is not None
        if run["state"] not in ("requested", "running") and not is_retried:
            return run
        if task["process"]:
            deadline_s = time.monotonic() + _START_TIMEOUT_S
        elif time.monotonic() > deadline_s:
            cause = f"no process serves task {name}"
            hint = "start the service that defines it, or run heroctl task serve"
            if run["state"] == "running":
                message = f"{cause}: the run had started, and its outcome is unknown"
                raise HeroctlError(message, hint=hint)
            hint += "; after a restore, tasks wait until locks are available: see heroctl status"
            raise NotApplied(f"{cause}: it will run as soon as one does", hint=hint)
        time.sleep(_POLL_S)


@click.command("pause", help="Pause a task's scheduled runs until it is resumed.")
@add_name_argument("task")
@connection.add_connection_options
def _pause_task(addr: str | None, name: str) -> None:
    _set_task_paused(addr, name, is_paused=True)


@click.command("resume", help="Resume a paused task, starting at its next due time.")
@add_name_argument("task")
@connection.add_connection_options
def _resume_task(addr: str | None, name: str) -> None:
    _set_task_paused(addr, name, is_paused=False)


def _set_task_paused(addr: str | None, name: str, *, is_paused: bool) -> None:
    with connection.connect(addr) as client:
        (client.tasks.pause if is_paused else client.tasks.resume)(name)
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
        client.tasks.delete(name)
    result = {"kind": "task", "name": name}
    output.print_result(result, text=lambda: output.print_line(f"task {name}: deleted"))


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
        serve_task,
    ],
)
