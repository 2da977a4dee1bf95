"""The detail page of a scheduled task: its recent runs, and the buttons to run and pause it."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from heroctl_core import Client
from heroctl_core.errors import UsageError
from heroctl_core.responses.resources import TaskRunJson

from ..cluster import ClusterApi
from ..formatting import describe_cron
from ..listing import Cell, Column, ListPage
from ..page import ConsolePage, PageRequest
from .locks import build_next_run_cell, build_run_state_cell

_COLUMNS: Final = (
    Column("Due"),
    Column("State"),
    Column("Ended"),
    Column("Process", "long"),
    Column("Requested by", ""),
    Column("Error", "long"),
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
    )
    return ConsolePage(request.name, "task.html", model, watch=f"tasks/{request.name}")


def _build_run_cells(run: TaskRunJson) -> tuple[Cell, ...]:
    return (
        Cell(at=run["due_at"]),
        build_run_state_cell(run),
        Cell(at=run["ended_at"]),
        *(Cell(text or "") for text in (run["runner"], run["by"], run["error"])),
    )


def control_task(client: Client, request: PageRequest) -> None:
    """Run, pause or resume the task, as the submitted form requests."""
    match request.form.get("do"):
        case "run":
            client.tasks.run(request.name)
        case "pause":
            client.tasks.pause(request.name)
        case "resume":
            client.tasks.resume(request.name)
        case _:
            raise UsageError("this page can only run, pause or resume the task")
