"""The routes of scheduled tasks: for people, and for who has one and is no node. Rights are checked
by catalogue/tasks.py."""

from __future__ import annotations

from typing import Final

from ..catalogue.access import Actor
from ..tasks.records import kept
from ..values.tasks import TaskRun, TaskRunState
from . import documents, resources, shapes
from .node_interface import Node
from .route import Route
from .wire import Call, Reply

_DUE_MS_MAX: Final = 253_402_300_799_999  # the end of the year 9999


def run(node: Node, actor: Actor, call: Call) -> Reply:
    """Asks for a run by hand, which begins as soon as some process has the task."""
    run = node.tasks.run(call.names["name"], request_id=call.request_id, actor=actor)
    return Reply(run.to_json())


def pause(node: Node, actor: Actor, call: Call) -> Reply:
    """Keeps a task from running by its schedule, or lets it run again."""
    body = documents.fields(call, "pause", "paused")
    is_paused = documents.required(body, "pause", "paused")
    (node.tasks.pause if is_paused else node.tasks.resume)(call.names["name"], actor=actor)
    return Reply({"paused": is_paused})


def claim(node: Node, actor: Actor, call: Call) -> Reply:
    """The run that begins now, for who holds the task's lock; `run` is null when none does."""
    from ..tasks.agenda import Holder, plan_of  # croniter, only where there are tasks

    body = documents.fields(call, "claim", "cron zone late_s on_lost runner fence")
    plan = plan_of(*(body.get(field) for field in ("cron", "zone", "late_s", "on_lost")))
    runner, fence = (documents.required(body, "claim", field) for field in ("runner", "fence"))
    if fence < 1:
        raise documents.invalid("claim: fence must be the revision of the lock")
    begun = node.tasks.claim(call.names["name"], plan, Holder(runner, fence), actor=actor)
    return Reply({"run": None if begun is None else kept(begun)})


def end(node: Node, actor: Actor, call: Call) -> Reply:
    """Notes what became of a run that was claimed: `done`, or `failed` with an error."""
    body = documents.fields(call, "end", "due_ms attempt fence state error")
    state, error = body.get("state"), body.get("error")
    if state not in (TaskRunState.DONE, TaskRunState.FAILED):
        raise documents.invalid("end: state must be done or failed")
    match body:
        # It may be added to a record that was restored: what nobody can read would stay there.
        case {"due_ms": int(due_ms), "attempt": int(attempt), "fence": int(fence)} if (
            0 <= due_ms <= _DUE_MS_MAX and 0 < min(attempt, fence) <= max(attempt, fence) < 1 << 63
        ):
            run = TaskRun(due_ms, due_ms, due_ms, attempt=attempt, fence=fence)
        case _:
            raise documents.invalid("end: due_ms, attempt and fence are those of the run")
    node.tasks.note_end(call.names["name"], run, TaskRunState(state), error, actor=actor)
    return Reply({})


_RUN: Final = shapes.titled(
    "TaskRun",
    shapes.answer(
        due_at=shapes.TIME,
        first_at=shapes.TIME,
        noted_at=shapes.TIME,
        ended_at=shapes.optional(shapes.TIME),
        state=shapes.one_of(*TaskRunState),
        runner=shapes.TEXT,
        fence=shapes.COUNT,
        attempt=shapes.COUNT,
        by=shapes.optional(shapes.TEXT),
        error=shapes.optional(shapes.TEXT),
    ),
)
_TASK: Final = shapes.titled(
    "Task",
    shapes.answer(
        kind=shapes.one_of("task"),
        name=shapes.NAME,
        cron=shapes.TEXT,
        zone=shapes.TEXT,
        next_at=shapes.optional(shapes.TIME),
        done_at=shapes.optional(shapes.TIME),
        process=shapes.optional(shapes.TEXT),
        paused_by=shapes.optional(shapes.TEXT),
        runs=shapes.listed(_RUN),
        meta=shapes.META,
    ),
)
_PLAN: Final = {
    "cron": shapes.TEXT,
    "zone": shapes.TEXT,
    "late_s": shapes.optional(shapes.COUNT),
    "on_lost": shapes.one_of("leave", "again"),
}

ROUTES: Final = (
    Route(
        "GET",
        "/v1/tasks",
        resources.lists("task", lambda node: node.tasks),
        query="prefix limit after before consistency",
        answer=shapes.page(_TASK),
    ),
    Route(
        "GET",
        "/v1/tasks/{name:.+}",
        resources.gets(lambda node: node.tasks),
        query="consistency",
        answer=_TASK,
    ),
    Route(
        "DELETE",
        "/v1/tasks/{name:.+}",
        resources.deletes(lambda node: node.tasks),
        is_conditional=True,
        is_once=True,
        answer=shapes.WRITTEN,
    ),
    Route(
        "POST",
        "/v1/task-run/{name:.+}",
        run,
        is_once=True,
        answer=shapes.answer(due_at=shapes.TIME, state=shapes.TEXT, by=shapes.TEXT),
    ),
    Route(
        "PUT",
        "/v1/task-pause/{name:.+}",
        pause,
        body=shapes.body("paused", paused=shapes.FLAG),
        answer=shapes.answer(paused=shapes.FLAG),
    ),
    Route(
        "POST",
        "/v1/task-claim/{name:.+}",
        claim,
        body=shapes.body("cron runner fence", runner=shapes.TEXT, fence=shapes.COUNT, **_PLAN),
        answer=shapes.answer(run=shapes.optional(shapes.MAP)),
    ),
    Route(
        "POST",
        "/v1/task-end/{name:.+}",
        end,
        body=shapes.body(
            "due_ms attempt fence state",
            due_ms=shapes.COUNT,
            attempt=shapes.COUNT,
            fence=shapes.COUNT,
            state=shapes.one_of("done", "failed"),
            error=shapes.optional(shapes.TEXT),
        ),
        answer=shapes.MAP,
    ),
)
