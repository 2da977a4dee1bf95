"""Routes for scheduled tasks, used by operators and by task runners that are not nodes.

catalogue/tasks.py checks the permissions.
"""

from __future__ import annotations

from typing import Final

from ..catalogue.access_control.authorization import Actor
from ..tasks.records import serialize_run
from ..values.tasks import TaskRun, TaskRunState
from . import documents, resources, schemas
from .node_interface import ApiNode
from .route import Route
from .wire import ApiCall, ApiReply

_DUE_MS_MAX: Final = 253_402_300_799_999  # The end of the year 9999.


def request_task_run(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Request a manual run of a task, which starts as soon as a process can run it."""
    run = node.tasks.run(call.names["name"], request_id=call.request_id, actor=actor)
    return ApiReply(run.to_json())


def set_task_paused(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Pause or resume the scheduled runs of a task."""
    body = documents.validate_fields(call, "pause", "paused")
    is_paused = documents.require_field(body, "pause", "paused")
    (node.tasks.pause if is_paused else node.tasks.resume)(call.names["name"], actor=actor)
    return ApiReply({"paused": is_paused})


def claim_task_run(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Claim the due run for the holder of the task's lock. `run` is null if none is due."""
    from ..tasks.scheduling import (  # Imported late because it loads croniter.
        TaskHolder,
        build_plan,
    )

    body = documents.validate_fields(call, "claim", "cron zone late_s on_lost runner fence")
    plan = build_plan(*(body.get(field) for field in ("cron", "zone", "late_s", "on_lost")))
    runner, fence = (documents.require_field(body, "claim", field) for field in ("runner", "fence"))
    if fence < 1:
        raise documents.make_invalid_error("claim: fence must be the revision of the lock")
    claimed = node.tasks.claim(call.names["name"], plan, TaskHolder(runner, fence), actor=actor)
    return ApiReply({"run": None if claimed is None else serialize_run(claimed)})


def finish_task_run(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Record the result of a claimed run: `done`, or `failed` with an error."""
    body = documents.validate_fields(call, "end", "due_ms attempt fence state error")
    state, error = body.get("state"), body.get("error")
    if state not in (TaskRunState.DONE, TaskRunState.FAILED):
        raise documents.make_invalid_error("end: state must be done or failed")
    match body:
        # The run may be added to a restored record, where an unreadable value would remain.
        case {"due_ms": int(due_ms), "attempt": int(attempt), "fence": int(fence)} if (
            0 <= due_ms <= _DUE_MS_MAX and 0 < min(attempt, fence) <= max(attempt, fence) < 1 << 63
        ):
            run = TaskRun(due_ms, due_ms, due_ms, attempt=attempt, fence=fence)
        case _:
            raise documents.make_invalid_error(
                "end: due_ms, attempt and fence must be those of the claimed run"
            )
    node.tasks.record_end(call.names["name"], run, TaskRunState(state), error, actor=actor)
    return ApiReply({})


_RUN: Final = schemas.add_title(
    "TaskRun",
    schemas.make_response(
        due_at=schemas.TIME,
        first_at=schemas.TIME,
        noted_at=schemas.TIME,
        ended_at=schemas.make_nullable(schemas.TIME),
        state=schemas.make_enum(*TaskRunState),
        runner=schemas.TEXT,
        fence=schemas.COUNT,
        attempt=schemas.COUNT,
        by=schemas.make_nullable(schemas.TEXT),
        error=schemas.make_nullable(schemas.TEXT),
    ),
)
_TASK: Final = schemas.add_title(
    "Task",
    schemas.make_response(
        kind=schemas.make_enum("task"),
        name=schemas.NAME,
        cron=schemas.TEXT,
        zone=schemas.TEXT,
        next_at=schemas.make_nullable(schemas.TIME),
        done_at=schemas.make_nullable(schemas.TIME),
        process=schemas.make_nullable(schemas.TEXT),
        paused_by=schemas.make_nullable(schemas.TEXT),
        runs=schemas.make_array(_RUN),
        meta=schemas.META,
    ),
)
_PLAN: Final = {
    "cron": schemas.TEXT,
    "zone": schemas.TEXT,
    "late_s": schemas.make_nullable(schemas.COUNT),
    "on_lost": schemas.make_enum("leave", "again"),
}

ROUTES: Final = (
    Route(
        "GET",
        "/v1/tasks",
        resources.make_list_handler("task", lambda node: node.tasks),
        query="prefix limit after before consistency",
        response=schemas.make_page_response(_TASK),
    ),
    Route(
        "GET",
        "/v1/tasks/{name:.+}",
        resources.make_get_handler(lambda node: node.tasks),
        query="consistency",
        response=_TASK,
    ),
    Route(
        "DELETE",
        "/v1/tasks/{name:.+}",
        resources.make_delete_handler(lambda node: node.tasks),
        is_conditional=True,
        is_idempotent=True,
        response=schemas.WRITTEN,
    ),
    Route(
        "POST",
        "/v1/task-run/{name:.+}",
        request_task_run,
        is_idempotent=True,
        response=schemas.make_response(due_at=schemas.TIME, state=schemas.TEXT, by=schemas.TEXT),
    ),
    Route(
        "PUT",
        "/v1/task-pause/{name:.+}",
        set_task_paused,
        body=schemas.make_request_body("paused", paused=schemas.FLAG),
        response=schemas.make_response(paused=schemas.FLAG),
    ),
    Route(
        "POST",
        "/v1/task-claim/{name:.+}",
        claim_task_run,
        body=schemas.make_request_body(
            "cron runner fence", runner=schemas.TEXT, fence=schemas.COUNT, **_PLAN
        ),
        response=schemas.make_response(run=schemas.make_nullable(schemas.MAP)),
    ),
    Route(
        "POST",
        "/v1/task-end/{name:.+}",
        finish_task_run,
        body=schemas.make_request_body(
            "due_ms attempt fence state",
            due_ms=schemas.COUNT,
            attempt=schemas.COUNT,
            fence=schemas.COUNT,
            state=schemas.make_enum("done", "failed"),
            error=schemas.make_nullable(schemas.TEXT),
        ),
        response=schemas.MAP,
    ),
)
