"""The page that lists locks and scheduled tasks, and the page that breaks a lock."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from heroctl_core import Client
from heroctl_core.client.typed_api import Documents
from heroctl_core.errors import CommandRejected, Conflict, NotFound
from heroctl_core.responses.cluster import StatusJson
from heroctl_core.responses.resources import LockJson, TaskJson, TaskRunJson

from ...cluster.lock_pause import describe_lock_pause
from ..cluster import ClusterApi
from ..formatting import build_detail_url, describe_cron
from ..listing import Cell, Column, D, DocumentPage, ListPage, Pagination, fetch_list_page
from ..page import ConsolePage, PageRequest, StatusBadge, Tone

_LOCK_COLUMNS = (
    Column("Lock", ""),
    Column("Since"),
    Column("Holder", ""),
    Column("Waiting", ""),
)
_TASK_COLUMNS = (
    Column("Task", ""),
    Column("Last run"),
    Column("Schedule", ""),
    Column("Process", "less"),
    Column("Next run"),
)
_TONES: Mapping[str, Tone] = {
    "done": "ok",
    "failed": "bad",
    "lost": "bad",
    "missed": "warn",
    "unknown": "warn",
}


@dataclass(frozen=True, slots=True)
class LocksPage:
    """The model of the locks and tasks page."""

    locks: ListPage
    tasks: ListPage


@dataclass(frozen=True, slots=True)
class LockPage:
    """The model of a lock's detail page."""

    holder: str
    since: str
    note: str
    fence: int
    waiting: str
    is_broken: bool


def load_lock_page(cluster: ClusterApi, request: PageRequest) -> ConsolePage:
    """Load the detail page of the lock named in the request."""
    watch = f"locks/{request.name}"
    try:
        lock = cluster.locks.get(request.name)
    except NotFound:  # A lock exists only while it is held.
        return ConsolePage(request.name, "lock.html", None, watch=watch)
    meta = lock["meta"]
    waiting = "; ".join(lock["waiting"])
    model = LockPage(
        lock["holder"],
        meta["created_at"],
        lock["note"],
        meta["revision"],
        waiting,
        lock["is_broken"],
    )
    return ConsolePage(request.name, "lock.html", model, watch=watch)


def break_lock(client: Client, request: PageRequest) -> str:
    """Break the lock, unless it has been acquired again since the page was loaded."""
    try:
        client.locks.drop(request.name, expect=request.read_number("seen"))
    except Conflict as error:
        lock = client.locks.get(request.name)
        message = f"lock {lock.name} was not broken, because {lock.holder} has acquired it since"
        raise Conflict(message) from error
    return "Broke the lock."


def load_locks_page(cluster: ClusterApi, request: PageRequest) -> ConsolePage:
    """Load the requested pages of the lock list and the task list."""
    locks = _fetch_list_page_if_permitted(cluster, request, cluster.locks)
    tasks = _fetch_list_page_if_permitted(cluster, request, cluster.tasks, "tasks")
    search = request.query.get("q", "")
    pause = describe_lock_pause(cluster.status)
    model = LocksPage(
        ListPage(
            "Locks",
            "",
            _LOCK_COLUMNS,
            tuple(build_lock_cells(lock) for lock in locks.items),
            f"Locks are {pause}." if pause else locks.describe_empty("lock", "No lock is held."),
            search,
            pages=locks.pages,
        ),
        ListPage(
            "Tasks",
            "",
            _TASK_COLUMNS,
            tuple(build_task_cells(task, cluster.status) for task in tasks.items),
            tasks.describe_empty("task", "No tasks yet. A service defines them with cp.task."),
            pages=tasks.pages,
        ),
    )
    return ConsolePage("Locks and tasks", "locks.html", model, watch="locks/")


def _fetch_list_page_if_permitted(
    cluster: ClusterApi, request: PageRequest, documents: Documents[D], list_id: str = ""
) -> DocumentPage[D]:
    """Fetch a page of locks or tasks, or an empty page if the user may not list them."""
    try:
        return fetch_list_page(cluster, request, documents, list_id=list_id)
    except CommandRejected as error:
        if error.reason != "denied":
            raise
        return DocumentPage((), Pagination(), {}, sees_all=False, is_filtered=False)


def build_lock_cells(lock: LockJson) -> tuple[Cell, ...]:
    return (
        Cell(lock["name"], href=build_detail_url("locks", lock["name"])),
        Cell(at=lock["meta"]["created_at"]),
        Cell(lock["holder"], "broken: " if lock["is_broken"] else ""),
        Cell("; ".join(lock["waiting"])),
    )


def build_task_cells(task: TaskJson, status: StatusJson) -> tuple[Cell, ...]:
    last = next(iter(task["runs"]), None)
    schedule = describe_cron(task["cron"], task["zone"])
    return (
        Cell(task["name"], href=build_detail_url("tasks", task["name"])),
        build_run_state_cell(last) if last else Cell(),
        Cell(schedule),
        Cell(task["process"] or ""),
        build_next_run_cell(task, status),
    )


def build_run_state_cell(run: TaskRunJson) -> Cell:
    return Cell(state=StatusBadge(_TONES.get(run["state"], "none"), run["state"]))


def build_next_run_cell(task: TaskJson, status: StatusJson) -> Cell:
    """Return the cell that shows when the task runs next, or why it will not run."""
    if task["paused_by"]:
        return Cell(f"paused by {task['paused_by']}")
    if task["next_at"] is None and "problem" not in task["meta"]:
        return Cell("no further run")
    reasons = {
        "on hold: no quorum": not status["has_quorum"],
        "on hold: cluster paused": status["is_paused"],
        "no process runs it": not task["process"],
        "unknown": task["next_at"] is None,
    }
    reason = next((text for text, applies in reasons.items() if applies), None)
    return Cell(state=StatusBadge("warn", reason)) if reason else Cell(at=task["next_at"])
