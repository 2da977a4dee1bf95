"""Routes for scheduled tasks, used by operators and by task runners that are not nodes.

catalogue/tasks.py checks the permissions.
"""

from __future__ import annotations

from typing import Final

from ..catalogue.access_control.authorization import Actor
from ..tasks.records import kept
from ..values.tasks import TaskRun, TaskRunState
from . import documents, resources, schemas
from .node_interface import Node
from .route import Route
from .wire import Call, Reply

_DUE_MS_MAX: Final = 253_402_300_799_999  # The end of the year 9999.


def run(node: Node, actor: Actor, call: Call) -> Reply:
    """Request a manual run of a task, which starts as soon as a process can run it."""
    run = node.tasks.run(call.names["name"], request_id=call.request_id, actor=actor)
    return Reply(run.to_json())


def pause(node: Node, actor: Actor, call: Call) -> Reply:
    """Pause or resume the scheduled runs of a task."""
    body = documents.fields(call, "pause", "paused")
    is_paused = documents.required(body, "pause", "paused")
    (node.tasks.pause if is_paused else node.tasks.resume)(call.names["name"], actor=actor)
    return Reply({"paused": is_paused})


def claim(node: Node, actor: Actor, call: Call) -> Reply:
    """Claim the due run for the holder of the task's lock. `run` is null if none is due."""
    from ..tasks.scheduling import Holder, plan_of  # Imported late because it loads croniter.

    body = documents.fields(call, "claim", "cron zone late_s on_lost runner fence")
    plan = plan_of(*(body.get(field) for field in ("cron", "zone", "late_s", "on_lost")))
    runner, fence = (documents.required(body, "claim", field) for field in ("runner", "fence"))
    if fence < 1:
        raise documents.invalid("claim: fence must be the revision of the lock")
    claimed = node.tasks.claim(call.names["name"], plan, Holder(runner, fence), actor=actor)
    return Reply({"run": None if claimed is None else kept(claimed)})


def end(node: Node, actor: Actor, call: Call) -> Reply:
    """Record the result of a claimed run: `done`, or `failed` with an error."""
    body = documents.fields(call, "end", "due_ms attempt fence state error")
    state, error = body.get("state"), body.get("error")
    if state not in (TaskRunState.DONE, TaskRunState.FAILED):
        raise documents.invalid("end: state must be done or failed")
    match body:
        # The run may be added to a restored record, where an unreadable value would remain.
        case {"due_ms": int(due_ms), "attempt": int(attempt), "fence": int(fence)} if (
            0 <= due_ms <= _DUE_MS_MAX and 0 < min(attempt, fence) <= max(attempt, fence) < 1 << 63
        ):
            run = TaskRun(due_ms, due_ms, due_ms, attempt=attempt, fence=fence)
        case _:
            raise documents.invalid(
                "end: due_ms, attempt and fence must be those of the claimed run"
            )
    node.tasks.note_end(call.names["name"], run, TaskRunState(state), error, actor=actor)
    return Reply({})


_RUN: Final = schemas.titled(
    "TaskRun",
    schemas.answer(
        due_at=schemas.TIME,
        first_at=schemas.TIME,
        noted_at=schemas.TIME,
        ended_at=schemas.optional(schemas.TIME),
        state=schemas.one_of(*TaskRunState),
        runner=schemas.TEXT,
        fence=schemas.COUNT,
        attempt=schemas.COUNT,
        by=schemas.optional(schemas.TEXT),
        error=schemas.optional(schemas.TEXT),
    ),
)
_TASK: Final = schemas.titled(
    "Task",
    schemas.answer(
        kind=schemas.one_of("task"),
        name=schemas.NAME,
        cron=schemas.TEXT,
        zone=schemas.TEXT,
        next_at=schemas.optional(schemas.TIME),
        done_at=schemas.optional(schemas.TIME),
        process=schemas.optional(schemas.TEXT),
        paused_by=schemas.optional(schemas.TEXT),
        runs=schemas.listed(_RUN),
        meta=schemas.META,
    ),
)
_PLAN: Final = {
    "cron": schemas.TEXT,
    "zone": schemas.TEXT,
    "late_s": schemas.optional(schemas.COUNT),
    "on_lost": schemas.one_of("leave", "again"),
}

ROUTES: Final = (
    Route(
        "GET",
        "/v1/tasks",
        resources.lists("task", lambda node: node.tasks),
        query="prefix limit after before consistency",
        answer=schemas.page(_TASK),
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
        answer=schemas.WRITTEN,
    ),
    Route(
        "POST",
        "/v1/task-run/{name:.+}",
        run,
        is_once=True,
        answer=schemas.answer(due_at=schemas.TIME, state=schemas.TEXT, by=schemas.TEXT),
    ),
    Route(
        "PUT",
        "/v1/task-pause/{name:.+}",
        pause,
        body=schemas.body("paused", paused=schemas.FLAG),
        answer=schemas.answer(paused=schemas.FLAG),
    ),
    Route(
        "POST",
        "/v1/task-claim/{name:.+}",
        claim,
        body=schemas.body("cron runner fence", runner=schemas.TEXT, fence=schemas.COUNT, **_PLAN),
        answer=schemas.answer(run=schemas.optional(schemas.MAP)),
    ),
    Route(
        "POST",
        "/v1/task-end/{name:.+}",
        end,
        body=schemas.body(
            "due_ms attempt fence state",
            due_ms=schemas.COUNT,
            attempt=schemas.COUNT,
            fence=schemas.COUNT,
            state=schemas.one_of("done", "failed"),
            error=schemas.optional(schemas.TEXT),
        ),
        answer=schemas.MAP,
    ),
)
