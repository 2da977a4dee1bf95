"""Who holds locks, who waits for them, and what runs by the clock."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from heroctl_core.errors import CommandRejected

from ..cluster import Cluster
from ..formatting import describe_cron
from ..listing import Cell, Column, Found, Listing, Pages, find
from ..page import Page, Request, State, Tone

_LOCKS = (
    Column("Lock", ""),
    Column("Since"),
    Column("Holder", ""),
    Column("Waiting", ""),
)
_TASKS = (
    Column("Task", ""),
    Column("Last run"),
    Column("When", ""),
    Column("Process", "less"),
    Column("Next"),
)
_TONES: Mapping[str, Tone] = {
    "done": "ok",
    "failed": "bad",
    "lost": "bad",
    "missed": "warn",
    "unknown": "warn",
}


@dataclass(frozen=True, slots=True)
class Coordination:
    """Both lists."""

    locks: Listing
    tasks: Listing


def read(cluster: Cluster, request: Request) -> Page:
    """The page of locks that was asked for, and of tasks."""
    locks, tasks = _find(cluster, request, "locks"), _find(cluster, request, "tasks", "tasks")
    search = request.query.get("q", "")
    model = Coordination(
        Listing(
            "Locks",
            "",
            _LOCKS,
            tuple(lock_cells(lock) for lock in locks.items),
            locks.describe_empty("lock", "No lock is held."),
            search,
            pages=locks.pages,
        ),
        Listing(
            "Tasks",
            "",
            _TASKS,
            tuple(task_cells(task, cluster.status) for task in tasks.items),
            tasks.describe_empty("task", "No tasks yet: a service has some with cp.task."),
            pages=tasks.pages,
        ),
    )
    return Page("Locks and tasks", "locks.html", model, watch="locks/")


def _find(cluster: Cluster, request: Request, collection: str, place_of: str = "") -> Found:
    """Find one of the two lists. A user who may see only the other one still gets the page."""
    try:
        return find(cluster, request, collection, place_of=place_of)
    except CommandRejected as error:
        if error.reason != "denied":
            raise
        return Found((), Pages(), {}, sees_all=False, is_filtered=False)


def lock_cells(lock: Mapping[str, Any]) -> tuple[Cell, ...]:
    """A lock in the list."""
    return (
        Cell(lock["name"]),
        Cell(at=lock["meta"]["created_at"]),
        Cell(lock["holder"]),
        Cell("; ".join(lock["waiting"])),
    )


def task_cells(task: Mapping[str, Any], status: Mapping[str, Any]) -> tuple[Cell, ...]:
    """A task in the list."""
    last = next(iter(task["runs"]), None)
    words = describe_cron(task["cron"], task["zone"])
    return (
        Cell(task["name"]),
        Cell(state=State(_TONES.get(last["state"], "none"), last["state"])) if last else Cell(),
        Cell(words),
        Cell(task["process"] or ""),
        _next_run(task, status),
    )


def _next_run(task: Mapping[str, Any], status: Mapping[str, Any]) -> Cell:
    """Show when the task runs next, or why it will not."""
    if task["paused_by"]:
        return Cell(f"paused by {task['paused_by']}")
    reasons = {
        "not without a quorum": not status["has_quorum"],
        "not while the cluster is paused": status["is_paused"],
        "no process runs it": not task["process"],
        "unknown": task["next_at"] is None,
    }
    reason = next((text for text, applies in reasons.items() if applies), None)
    return Cell(state=State("warn", reason)) if reason else Cell(at=task["next_at"])
