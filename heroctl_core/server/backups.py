"""Routes for backup runs and schedules, stored archives, restore tests and diagnostics.

The node's services check the permissions.
"""

from __future__ import annotations

from typing import Any, Final

from ..base.clock import rfc3339
from ..catalogue.access_control.authorization import Actor
from ..catalogue.backup_records import RestoreTest, to_json
from ..recovery.audit_report import build_test_report
from . import documents, schemas
from .node_interface import ApiNode
from .route import Route, StreamRoute
from .wire import ApiCall, ApiReply


def get_backup_schedule(node: ApiNode, actor: Actor, _: ApiCall) -> ApiReply:
    """Return a description of this node's backup schedule and the next run times."""
    return ApiReply(node.planned.timetable(actor=actor).to_json())


def list_backup_runs(node: ApiNode, actor: Actor, _: ApiCall) -> ApiReply:
    """List the recorded backup runs and the copies that they made, newest first."""
    items = [progress.to_json() for progress in node.planned.runs(actor=actor)]
    return ApiReply({"kind": "backup run", "items": items})


def get_backup_run(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Return one backup run, or its latest attempt if it was restarted."""
    return ApiReply(node.planned.progress(call.names["name"], actor=actor).to_json())


def start_backup(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Ask the leader to start a backup now."""
    body = documents.validate_fields(call, "backup run", "accept_older")
    accept_older = bool(body.get("accept_older"))
    progress = node.planned.request_run(
        accept_older=accept_older, request_id=call.request_id, actor=actor
    )
    return ApiReply(progress.to_json())


_RUN: Final = schemas.make_response(name=schemas.TEXT, state=schemas.TEXT, copies=schemas.MAP)


def get_backup_status(node: ApiNode, actor: Actor, _: ApiCall) -> ApiReply:
    """Return the backup status.

    It includes the copies of each snapshot, compliance with the 3-2-1 rule, the last retention
    result and the lag of continuous backup.
    """
    body, schedule = node.stored.overview(actor=actor).to_json(), node.planned.timetable()
    body["next_run"] = schedule.to_json()["next_at"][0] if schedule.enabled else None
    body["keys"] = [*node.doctor.keys()]
    lag = node.status().outlook
    return ApiReply(body | {"exposure": None if lag is None else lag.to_json()})


def flush_backup(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Upload pending changes to every destination now, and return the position of each."""
    documents.refuse_fields(call)
    return ApiReply(node.continuous_backup.flush(actor=actor).to_json())


def get_backup_position(node: ApiNode, actor: Actor, _: ApiCall) -> ApiReply:
    """Return the cluster's timeline and the highest revision stored at each destination."""
    return ApiReply(node.continuous_backup.position(actor=actor).to_json())


def describe_timelines(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Return the restorable ranges, gaps, required keys and conflicts of the stored timelines."""
    actor.check("list", "backup", "*")
    return ApiReply(node.repository.describe_timelines(call.query.get("dest")).to_json())


def verify_stored_backups(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Read and authenticate every stored object, and return the problems of each destination."""
    actor.check("restore", "snapshot", "*")
    documents.refuse_fields(call)
    return ApiReply(node.repository.verify(call.query.get("dest")).to_json())


_TIMELINES: Final = schemas.make_response(timelines=schemas.make_array(schemas.MAP))
_VERIFIED: Final = schemas.make_response(
    ok=schemas.FLAG, destinations=schemas.make_array(schemas.MAP)
)
_POSITION: Final = schemas.make_response(
    timeline=schemas.TEXT, stored=schemas.MAP, behind=schemas.make_array(schemas.TEXT)
)


def list_archives(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """List the cluster's archives at one or all destinations, newest first."""
    return ApiReply(node.stored.list(call.query.get("dest"), actor=actor).to_json())


def reconcile_archives(node: ApiNode, actor: Actor, _: ApiCall) -> ApiReply:
    """Update the backup records from what the destinations currently hold.

    Use this, for example, after providing another key for existing archives.
    """
    return ApiReply({"warnings": [*node.stored.reconcile(actor=actor)]})


def get_retention_plans(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Return what retention would delete now and why the rest is kept.

    With `versions`, the plan covers noncurrent object versions.
    """
    versions = call.parse_flag("versions")
    by_destination = node.stored.plans(call.query.get("dest"), versions=versions, actor=actor)
    return ApiReply({name: plan.to_json() for name, plan in by_destination.items()})


def prune_backups(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Delete exactly the archives in `delete`, provided that the plan still lists them all.

    If `changes` is set to the base archive of a plan, delete the change segments that this archive
    covers instead, or with `versions` their noncurrent versions. One request deletes as many
    segments as it can within a few seconds.
    """
    body = documents.validate_fields(call, "prune", "delete changes versions")
    names, base = documents.require_field(body, "prune", "delete"), body.get("changes")
    if base is None:
        result = node.stored.prune(call.names["dest"], names, actor=actor)
    else:
        versions = bool(body.get("versions"))
        result = node.stored.prune_segments(
            call.names["dest"], base, versions=versions, actor=actor
        )
    return ApiReply(result.to_json())


def delete_archive(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Delete an archive from one destination, or from all that this node can reach."""
    name, newest = call.names["name"], call.parse_flag("newest")
    result = node.stored.delete(name, call.query.get("dest"), newest=newest, actor=actor)
    return ApiReply({destination: deleted.to_json() for destination, deleted in result.items()})


_DELETED: Final = schemas.make_response(
    deleted=schemas.make_array(schemas.TEXT), skipped=schemas.TEXT_MAP
)


def list_restore_tests(node: ApiNode, actor: Actor, _: ApiCall) -> ApiReply:
    """List the recorded restore tests, newest first."""
    cluster = node.status().cluster
    items = [serialize_restore_test(test, cluster) for test in node.restore_tests.list(actor=actor)]
    return ApiReply({"kind": "restore test", "items": items})


def start_restore_test(node: ApiNode, actor: Actor, _: ApiCall) -> ApiReply:
    """Start a restore test on this node and return the name under which it will be listed."""
    return ApiReply({"name": node.restore_tests.start(actor=actor)})


def serialize_restore_test(test: RestoreTest, cluster: str) -> dict[str, Any]:
    """Return a restore test in the JSON form that the API and the CLI use."""
    document: dict[str, Any] = {"name": test.name, **to_json(test)}
    for key in ("started", "ended", "scheduled"):
        time_ms = document.pop(f"{key}_ms")
        document[f"{key}_at"] = None if time_ms is None else rfc3339(time_ms)
    recovery_s = round(sum(test.seconds.values()), 3) or None
    return {
        **document,
        "recovery_s": recovery_s,
        "evidence": build_test_report(test, cluster).to_json(),
    }


_TEST: Final = schemas.make_response(
    name=schemas.TEXT, verdict=schemas.TEXT, started_at=schemas.TIME
)


def diagnose_backups(node: ApiNode, actor: Actor, _: ApiCall) -> ApiReply:
    """Check everything that backups depend on, including one access to each destination."""
    return ApiReply({"items": [finding.to_json() for finding in node.doctor.examine(actor=actor)]})


def confirm_key_copy(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Record that the caller has a copy of the key that new backups are encrypted with."""
    body = documents.validate_fields(call, "key copy", "key_id")
    key_id = documents.require_field(body, "key copy", "key_id")
    node.doctor.confirm(key_id, actor=actor)
    return ApiReply({"key_id": key_id})


_FINDING: Final = schemas.make_response(
    level=schemas.make_enum("ok", "warn", "fail"),
    subject=schemas.TEXT,
    text=schemas.TEXT,
    action=schemas.TEXT,
)


ROUTES: Final = (
    Route(
        "GET",
        "/v1/backup/schedule",
        get_backup_schedule,
        response=schemas.make_response(
            words=schemas.TEXT, next_at=schemas.make_array(schemas.TIME)
        ),
    ),
    Route("GET", "/v1/backup/runs", list_backup_runs, response=schemas.make_list_response(_RUN)),
    Route("GET", "/v1/backup/runs/{name}", get_backup_run, response=_RUN),
    Route(
        "POST",
        "/v1/backup/runs",
        start_backup,
        is_idempotent=True,
        body=schemas.make_request_body(accept_older=schemas.FLAG),
        response=_RUN,
    ),
    Route(
        "GET",
        "/v1/backup/status",
        get_backup_status,
        response=schemas.make_response(holds=schemas.FLAG),
    ),
    Route("GET", "/v1/backup/position", get_backup_position, response=_POSITION),
    Route("POST", "/v1/backup/flush", flush_backup, response=_POSITION),
    Route(
        "GET",
        "/v1/backup/export",
        StreamRoute.EXPORT,
        query="at_ms before_revision timeline confirm_cluster dest snapshot_only ignore_running "
        "with_key",
    ),
    Route("GET", "/v1/backup/timeline", describe_timelines, query="dest", response=_TIMELINES),
    Route("POST", "/v1/backup/verify", verify_stored_backups, query="dest", response=_VERIFIED),
    Route(
        "GET",
        "/v1/backup/archives",
        list_archives,
        query="dest",
        response=schemas.make_list_response(schemas.MAP),
    ),
    Route(
        "POST",
        "/v1/backup/archives",
        reconcile_archives,
        response=schemas.make_response(warnings=schemas.make_array(schemas.TEXT)),
    ),
    Route(
        "DELETE",
        "/v1/backup/archives/{name}",
        delete_archive,
        query="dest newest",
        response={"type": "object", "additionalProperties": _DELETED},
    ),
    Route(
        "GET",
        "/v1/backup/retention",
        get_retention_plans,
        query="dest versions",
        response=schemas.MAP,
    ),
    Route(
        "POST",
        "/v1/backup/retention/{dest}",
        prune_backups,
        body=schemas.make_request_body(
            "delete",
            delete=schemas.make_array(schemas.TEXT),
            changes=schemas.TEXT,
            versions=schemas.FLAG,
        ),
        response=_DELETED,
    ),
    Route(
        "GET", "/v1/backup/tests", list_restore_tests, response=schemas.make_list_response(_TEST)
    ),
    Route(
        "POST",
        "/v1/backup/tests",
        start_restore_test,
        response=schemas.make_response(name=schemas.TEXT),
    ),
    Route(
        "POST",
        "/v1/backup/doctor",
        diagnose_backups,
        response=schemas.make_response(items=schemas.make_array(_FINDING)),
    ),
    Route(
        "POST",
        "/v1/backup/key-copies",
        confirm_key_copy,
        body=schemas.make_request_body("key_id", key_id=schemas.TEXT),
        response=schemas.make_response(key_id=schemas.TEXT),
    ),
)
