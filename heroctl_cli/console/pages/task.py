"""The detail page of a scheduled task: its recent runs, and the buttons to run and pause it."""

from __future__ import annotations

import json
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from typing import Final

from heroctl_core import Client
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import Conflict, UsageError
from heroctl_core.responses.resources import TaskJson, TaskRunJson

from ..cluster import ClusterApi
from ..formatting import describe_cron
from ..listing import Cell, Column, ListPage
from ..page import ConsolePage, PageRequest
from .locks import build_next_run_cell, build_run_state_cell

_MAX_ATTEMPTS: Final = 5
_COLUMNS: Final = (
    Column("Due"),
    Column("State"),
    Column("Ended"),
    Column("Process", ""),
    Column("Requested by", ""),
    Column("Error", ""),
)


@dataclass(frozen=True, slots=True)
class TaskPage:
    """The model of a task's detail page."""

    name: str
    schedule: str
    process: str | None
    next_run: Cell
    is_paused: bool
    runs: ListPage
    seen: str


def load_task_page(cluster: ClusterApi, request: PageRequest) -> ConsolePage:
    """Load the detail page of the task named in the request."""
    task = cluster.tasks.get(request.name)
    rows = tuple(map(_build_run_cells, task["runs"]))
    model = TaskPage(
        request.name,
        describe_cron(task["cron"], task["zone"]),
        task["process"],
        build_next_run_cell(task, cluster.status),
        bool(task["paused_by"]),
        ListPage("Recent runs", "", _COLUMNS, rows, "It has not run yet.", has_labels=True),
        _summarize_decisions(task),
    )
    return ConsolePage(request.name, "task.html", model, watch=f"tasks/{request.name}")


def _build_run_cells(run: TaskRunJson) -> tuple[Cell, ...]:
    return (
        Cell(at=run["due_at"]),
        build_run_state_cell(run),
        Cell(at=run["ended_at"]),
        *(Cell(text or "") for text in (run["runner"], run["by"], run["error"])),
    )


def control_task(client: Client, request: PageRequest) -> str:
    """Run, pause or resume the task, unless someone has changed it since the page was loaded."""
    tasks = client.tasks
    actions: dict[str, tuple[Callable[..., object], str]] = {
        "run": (tasks.run, "Requested a run."),
        "pause": (tasks.pause, "Paused."),
        "resume": (tasks.resume, "Resumed."),
    }
    if (action := request.form.get("do", "")) not in actions:
        raise UsageError("this page can only run, pause or resume the task")
    write, confirmation = actions[action]
    for _ in range(_MAX_ATTEMPTS):
        task = TypedApi(client).tasks.get(request.name)
        if _summarize_decisions(task) != request.form.get("seen"):
            break
        with suppress(Conflict):  # A scheduled run changes the revision too.
            write(request.name, expect=task["meta"]["revision"])
            return confirmation
    raise Conflict(f"nothing was done, because task {request.name} has changed in the meantime")


def _summarize_decisions(task: TaskJson) -> str:
    """Return a text that changes with the schedule, a pause or a manual run, but no other run."""
    manual_run = next((run["due_at"] for run in task["runs"] if run["by"]), None)
    identity = task["meta"]["created_at"], task["cron"], task["zone"]
    return json.dumps([*identity, task["paused_by"], manual_run])
