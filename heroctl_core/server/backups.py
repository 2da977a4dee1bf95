"""Routes for backup runs and schedules, stored archives, restore tests and diagnostics.

The node's services check the permissions.
"""

from __future__ import annotations

from typing import Any, Final

from ..base.clock import rfc3339
from ..catalogue.access_control.authorization import Actor
from ..catalogue.backup_records import RestoreTest, to_json
from ..recovery.audit_report import of_test
from . import documents, schemas
from .node_interface import Node
from .route import Route, Stream
from .wire import Call, Reply


def timetable(node: Node, actor: Actor, _: Call) -> Reply:
    """Return a description of this node's backup schedule and the next run times."""
    return Reply(node.planned.timetable(actor=actor).to_json())


def runs(node: Node, actor: Actor, _: Call) -> Reply:
    """List the recorded backup runs and the copies that they made, newest first."""
    items = [progress.to_json() for progress in node.planned.runs(actor=actor)]
    return Reply({"kind": "backup run", "items": items})


def run(node: Node, actor: Actor, call: Call) -> Reply:
    """Return one backup run, or its latest attempt if it was restarted."""
    return Reply(node.planned.progress(call.names["name"], actor=actor).to_json())


def ask(node: Node, actor: Actor, call: Call) -> Reply:
    """Ask the leader to start a backup now."""
    body = documents.fields(call, "backup run", "accept_older")
    accept_older = bool(body.get("accept_older"))
    progress = node.planned.ask(accept_older=accept_older, request_id=call.request_id, actor=actor)
    return Reply(progress.to_json())


_RUN: Final = schemas.answer(name=schemas.TEXT, state=schemas.TEXT, copies=schemas.MAP)


def overview(node: Node, actor: Actor, _: Call) -> Reply:
    """Return the backup status.

    It includes the copies of each snapshot, compliance with the 3-2-1 rule, the last retention
    result and the lag of continuous backup.
    """
    body, schedule = node.stored.overview(actor=actor).to_json(), node.planned.timetable()
    body["next_run"] = schedule.to_json()["next_at"][0] if schedule.enabled else None
    body["keys"] = [*node.doctor.keys()]
    lag = node.status().outlook
    return Reply(body | {"exposure": None if lag is None else lag.to_json()})


def flush(node: Node, actor: Actor, call: Call) -> Reply:
    """Upload pending changes to every destination now, and return the position of each."""
    documents.refuse_fields(call)
    return Reply(node.continuous_backup.flush(actor=actor).to_json())


def position(node: Node, actor: Actor, _: Call) -> Reply:
    """Return the cluster's timeline and the highest revision stored at each destination."""
    return Reply(node.continuous_backup.position(actor=actor).to_json())


def timeline(node: Node, actor: Actor, call: Call) -> Reply:
    """Return the restorable ranges, gaps, required keys and conflicts of the stored timelines."""
    actor.check("list", "backup", "*")
    return Reply(node.repository.describe_timelines(call.query.get("dest")).to_json())


def verify(node: Node, actor: Actor, call: Call) -> Reply:
    """Read and authenticate every stored object, and return the problems of each destination."""
    actor.check("restore", "snapshot", "*")
    documents.refuse_fields(call)
    return Reply(node.repository.verify(call.query.get("dest")).to_json())


_TIMELINES: Final = schemas.answer(timelines=schemas.listed(schemas.MAP))
_VERIFIED: Final = schemas.answer(ok=schemas.FLAG, destinations=schemas.listed(schemas.MAP))
_POSITION: Final = schemas.answer(
    timeline=schemas.TEXT, stored=schemas.MAP, behind=schemas.listed(schemas.TEXT)
)


def archives(node: Node, actor: Actor, call: Call) -> Reply:
    """List the cluster's archives at one or all destinations, newest first."""
    return Reply(node.stored.list(call.query.get("dest"), actor=actor).to_json())


def reconcile(node: Node, actor: Actor, _: Call) -> Reply:
    """Update the backup records from what the destinations currently hold.

    Use this, for example, after providing another key for existing archives.
    """
    return Reply({"warnings": [*node.stored.reconcile(actor=actor)]})


def plans(node: Node, actor: Actor, call: Call) -> Reply:
    """Return what retention would delete now and why the rest is kept.

    With `versions`, the plan covers noncurrent object versions.
    """
    versions = call.flag("versions")
    by_destination = node.stored.plans(call.query.get("dest"), versions=versions, actor=actor)
    return Reply({name: plan.to_json() for name, plan in by_destination.items()})


def prune(node: Node, actor: Actor, call: Call) -> Reply:
    """Delete exactly the archives in `delete`, provided that the plan still lists them all.

    If `changes` is set to the base archive of a plan, delete the change segments that this archive
    covers instead, or with `versions` their noncurrent versions. One request deletes as many
    segments as it can within a few seconds.
    """
    body = documents.fields(call, "prune", "delete changes versions")
    names, base = documents.required(body, "prune", "delete"), body.get("changes")
    if base is None:
        result = node.stored.prune(call.names["dest"], names, actor=actor)
    else:
        versions = bool(body.get("versions"))
        result = node.stored.prune_pieces(call.names["dest"], base, versions=versions, actor=actor)
    return Reply(result.to_json())


def delete_archive(node: Node, actor: Actor, call: Call) -> Reply:
    """Delete an archive from one destination, or from all that this node can reach."""
    name, newest = call.names["name"], call.flag("newest")
    result = node.stored.delete(name, call.query.get("dest"), newest=newest, actor=actor)
    return Reply({destination: deleted.to_json() for destination, deleted in result.items()})


_DELETED: Final = schemas.answer(deleted=schemas.listed(schemas.TEXT), skipped=schemas.TEXTS)


def list_tests(node: Node, actor: Actor, _: Call) -> Reply:
    """List the recorded restore tests, newest first."""
    cluster = node.status().cluster
    items = [shown_test(test, cluster) for test in node.restore_tests.list(actor=actor)]
    return Reply({"kind": "restore test", "items": items})


def ask_test(node: Node, actor: Actor, _: Call) -> Reply:
    """Start a restore test on this node and return the name under which it will be listed."""
    return Reply({"name": node.restore_tests.start(actor=actor)})


def shown_test(test: RestoreTest, cluster: str) -> dict[str, Any]:
    """Return a restore test in the JSON form that the API and the CLI use."""
    document: dict[str, Any] = {"name": test.name, **to_json(test)}
    for key in ("started", "ended", "scheduled"):
        time_ms = document.pop(f"{key}_ms")
        document[f"{key}_at"] = None if time_ms is None else rfc3339(time_ms)
    recovery_s = round(sum(test.seconds.values()), 3) or None
    return {**document, "recovery_s": recovery_s, "evidence": of_test(test, cluster).to_json()}


_TEST: Final = schemas.answer(name=schemas.TEXT, verdict=schemas.TEXT, started_at=schemas.TIME)


def examine(node: Node, actor: Actor, _: Call) -> Reply:
    """Check everything that backups depend on, including one access to each destination."""
    return Reply({"items": [finding.to_json() for finding in node.doctor.examine(actor=actor)]})


def confirm(node: Node, actor: Actor, call: Call) -> Reply:
    """Record that the caller has a copy of the key that new backups are encrypted with."""
    body = documents.fields(call, "key copy", "key_id")
    key_id = documents.required(body, "key copy", "key_id")
    node.doctor.confirm(key_id, actor=actor)
    return Reply({"key_id": key_id})


_FINDING: Final = schemas.answer(
    level=schemas.one_of("ok", "warn", "fail"),
    subject=schemas.TEXT,
    text=schemas.TEXT,
    action=schemas.TEXT,
)


ROUTES: Final = (
    Route(
        "GET",
        "/v1/backup/schedule",
        timetable,
        answer=schemas.answer(words=schemas.TEXT, next_at=schemas.listed(schemas.TIME)),
    ),
    Route("GET", "/v1/backup/runs", runs, answer=schemas.items(_RUN)),
    Route("GET", "/v1/backup/runs/{name}", run, answer=_RUN),
    Route(
        "POST",
        "/v1/backup/runs",
        ask,
        is_once=True,
        body=schemas.body(accept_older=schemas.FLAG),
        answer=_RUN,
    ),
    Route("GET", "/v1/backup/status", overview, answer=schemas.answer(holds=schemas.FLAG)),
    Route("GET", "/v1/backup/position", position, answer=_POSITION),
    Route("POST", "/v1/backup/flush", flush, answer=_POSITION),
    Route(
        "GET",
        "/v1/backup/export",
        Stream.EXPORT,
        query="at_ms before_revision timeline confirm_cluster dest snapshot_only ignore_running "
        "with_key",
    ),
    Route("GET", "/v1/backup/timeline", timeline, query="dest", answer=_TIMELINES),
    Route("POST", "/v1/backup/verify", verify, query="dest", answer=_VERIFIED),
    Route("GET", "/v1/backup/archives", archives, query="dest", answer=schemas.items(schemas.MAP)),
    Route(
        "POST",
        "/v1/backup/archives",
        reconcile,
        answer=schemas.answer(warnings=schemas.listed(schemas.TEXT)),
    ),
    Route(
        "DELETE",
        "/v1/backup/archives/{name}",
        delete_archive,
        query="dest newest",
        answer={"type": "object", "additionalProperties": _DELETED},
    ),
    Route("GET", "/v1/backup/retention", plans, query="dest versions", answer=schemas.MAP),
    Route(
        "POST",
        "/v1/backup/retention/{dest}",
        prune,
        body=schemas.body(
            "delete",
            delete=schemas.listed(schemas.TEXT),
            changes=schemas.TEXT,
            versions=schemas.FLAG,
        ),
        answer=_DELETED,
    ),
    Route("GET", "/v1/backup/tests", list_tests, answer=schemas.items(_TEST)),
    Route("POST", "/v1/backup/tests", ask_test, answer=schemas.answer(name=schemas.TEXT)),
    Route(
        "POST", "/v1/backup/doctor", examine, answer=schemas.answer(items=schemas.listed(_FINDING))
    ),
    Route(
        "POST",
        "/v1/backup/key-copies",
        confirm,
        body=schemas.body("key_id", key_id=schemas.TEXT),
        answer=schemas.answer(key_id=schemas.TEXT),
    ),
)
