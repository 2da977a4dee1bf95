"""Routes for backup runs and schedules, stored archives, restore tests and diagnostics.

The node's services check the permissions.
"""

from __future__ import annotations

from typing import Annotated, Any, Final, get_type_hints

from .. import limits
from ..base.clock import SystemClock, rfc3339
from ..catalogue.access_control.authorization import Actor
from ..catalogue.backup_records import Archive, Pruned, RestoreTest, RetentionHold, Run, to_json
from ..catalogue.backups import RUN_PREFIX, TEST_PREFIX
from ..catalogue.damage import Finder, parse_finding
from ..errors import CommandRejected
from .declaration import IGNORED, operation
from .node_interface import ApiNode
from .query import DESTINATION, flag
from .route import Retry
from .schemas import TIME, Json, Schema, any_of, choice, list_of, map_of

_Destination = Annotated[str | None, DESTINATION]
_TIMES: Final = {"started_at": TIME, "scheduled_at ended_at": TIME | None}
_COPY: Final = {"state": str, "error": str | None, "sent_bytes": int | None, "tried_at": TIME}
_RUN: Final = {
    "name state node member key_ids": str,
    "archive error reason by stalled": str | None,
    "by_hand accepts_older": bool,
    "attempt": int,
    "size_bytes": int | None,
    "copies": map_of({**_COPY, "verified_at opened_at failing_at": TIME | None}),
    **_TIMES,
}
_SCHEDULE: Final = {
    "enabled": bool,
    "schedule words": str,
    "jitter_s": int,
    "next_at": [TIME],
    "next_test_at": TIME | None,
    "keeps": dict[str, int],
}
_DESTINATION_LAG: Final = {
    "lacks_s": float,
    "stored_until": TIME | None,
    "revision": int,
    "offsite": bool,
    "problem": str | None,
}
LAG: Final = {"text": str, "at_most": bool, "destinations": map_of(_DESTINATION_LAG)}
_ARCHIVE: Final = {
    "name": str,
    "created_at": TIME,
    "generation revision size_bytes": int,
    "copies": dict[str, str],
}
RECOVERY_POINT: Final = {
    "seconds": int | None,
    "offsite at_most lowered": bool,
    "condition": str | None,
    "text": str,
}
_NUMBER: Final = Schema(int, maximum=2**53)
_DAMAGE: Final = {
    "kind": choice("snapshot", "segment"),
    "name": Schema(str, maxLength=limits.NAME_BYTES) | None,
    "generation after revision found_ms": _NUMBER,
    "found_by": Finder,
    "is_missing": bool,
    "lost_until": _NUMBER | None,
    "lost_ms": any_of([_NUMBER], None),
}
_EXPECTATION: Final = {
    "timeline": str,
    "generation after revision": int,
    "snapshot": str | None,
    "findings": [_DAMAGE],
}
_LATEST: Final = {"started_at": TIME, "archive error": str | None}
_STATUS: Final = {
    "holds": bool,
    "lacks": [str],
    "last_run": any_of({**_LATEST, "node state": str}, None),
    "last_test": any_of({**_LATEST, "verdict": str}, None),
    "next_run": TIME | None,
    "retention": map_of({"time": TIME, "deleted": int, "warning": str | None}),
    "destinations": map_of({"medium": str, "offsite": bool}),
    "snapshots": [{**_ARCHIVE, "unread lacks": [str], "errors": dict[str, str]}],
    "keys": [{"key_id": str, "copied_at by": str | None}],
    "exposure": any_of(LAG, None),
    "recovery_point": any_of(RECOVERY_POINT, None),
    "damage": map_of([{**_DAMAGE, "text": str}]),
}
_POSITION: Final = {
    "cluster_id timeline": str,
    "lineage": [[int | str]],
    "epoch": int,
    "restored_ms revision": int | None,
    "stored": dict[str, int],
    "behind": [str],
}
_RANGE: Final = {
    "first_revision last_revision snapshots segments": int,
    "first_at": TIME,
    "last_at": TIME | None,
    "keys": [[str]],
}
_GAP: Final = {"timeline text": str, "after": int | None, "until": int}
_TIMELINES: Final = {
    "timelines": [{"id state": str, "ranges": [_RANGE], "gaps": [_GAP]}],
    "conflict": str | None,
    "missing_keys": [[str]],
    "warnings": [str],
}
_PROBLEMS: Final = {"problems": [{"kind text": str, "name": str | None}]}
_CONTENTS: Final = {"name": str, "snapshots segments": int, "revision": int | None, **_PROBLEMS}
_VERIFIED: Final = {"ok": bool, "destinations": [_CONTENTS], "warnings": [str]}
_ARCHIVES: Final = {**list_of({**_ARCHIVE, "cluster": str}), "warnings": [str]}
_PLAN: Final = {
    "blocked doubt error": str | None,
    "ends_hold": bool,
    "archives": [{"name reason instead?": str, "delete": bool}],
    "changes": any_of({"delete": int, "reason": str, "base": str | None}, None),
}
_DELETED: Final = {
    "deleted": [str],
    "skipped": dict[str, str],
    "warning": str | None,
    "keeps_versions": bool,
    "changes": {"deleted left": int},
}
CHECK: Final = Schema({"name told": str, "passed": bool}, title="RestoreCheck")
EVIDENCE: Final = {
    "title verdict archive sha256 by where": str,
    "started_at ended_at": TIME,
    "counts": dict[str, int],
    "checks": [CHECK],
    "facts": dict[str, str],
}
_TEST: Final = {
    "name verdict node": str,
    "archive sha256 error by destination target": str | None,
    "checks": [CHECK],
    "seconds": dict[str, float],
    "recovery_s": float | None,
    "evidence": EVIDENCE,
    **_TIMES,
}
_FINDING: Final = {"level": choice("ok", "warn", "fail"), "subject text action": str}


@operation("GET /v1/backup/schedule", returns=_SCHEDULE)
def get_backup_schedule(node: ApiNode, actor: Actor) -> Json:
    """Return a description of this node's backup schedule and the next run times."""
    return node.planned.timetable(actor=actor).to_json()


@operation("GET /v1/backup/runs", returns=list_of(_RUN))
def list_backup_runs(node: ApiNode, actor: Actor) -> Json:
    """List the recorded backup runs and the copies that they made, newest first."""
    items = [progress.to_json() for progress in node.planned.runs(actor=actor)]
    return {"kind": "backup run", "items": items}


@operation("GET /v1/backup/runs/{name}", returns=_RUN)
def get_backup_run(node: ApiNode, actor: Actor, name: str) -> Json:
    """Return one backup run, or its latest attempt if it was restarted."""
    return node.planned.progress(name, actor=actor).to_json()


@operation("POST /v1/backup/runs", retry=Retry.WITH_KEY, body="backup run", returns=_RUN)
def start_backup(
    node: ApiNode, actor: Actor, request_id: bytes | None, *, accept_older: bool = False
) -> Json:
    """Ask the leader to start a backup now."""
    run = node.planned.request_run(accept_older=accept_older, request_id=request_id, actor=actor)
    return run.to_json()


@operation("GET /v1/backup/status", returns=_STATUS)
def get_backup_status(node: ApiNode, actor: Actor) -> Json:
    """Return the backup status.

    It includes the copies of each snapshot, compliance with the 3-2-1 rule, the last retention
    result, the lag of continuous backup, the recovery point and the known damage.
    """
    body, schedule = node.stored.overview(actor=actor).to_json(), node.planned.timetable()
    body["next_run"] = schedule.to_json()["next_at"][0] if schedule.enabled else None
    body["keys"] = [*node.doctor.keys()]
    status, damage = node.status(), node.backups.damage()
    lag, point = status.outlook, status.recovery_point
    body["recovery_point"] = None if point is None else point.to_json()
    body["damage"] = {
        name: [{**to_json(found), "text": found.describe()} for found in damage[name].findings]
        for name in body["destinations"]
        if name in damage
    }
    return body | {"exposure": None if lag is None else lag.to_json()}


def _build_backup_record_schema(kind: type) -> Json:
    """Return the response schema for the fields of the backup record class `kind`.

    Fields of simple types keep their type. Any other field may hold any JSON value.
    """
    simple = (int, str, bool, int | None, str | None)
    return {name: hint if hint in simple else Any for name, hint in get_type_hints(kind).items()}


_HISTORY: Final = {
    "runs": [_build_backup_record_schema(Run)],
    "archives": [_build_backup_record_schema(Archive)],
    "restore_tests": [_build_backup_record_schema(RestoreTest)],
    "pruned": map_of(_build_backup_record_schema(Pruned)),
    "retention_hold": Schema(_build_backup_record_schema(RetentionHold)) | None,
    "tested_ms": int,
}


@operation("GET /v1/backup/history", returns=_HISTORY)
def get_backup_history(node: ApiNode, actor: Actor) -> Json:
    """Return the backup records as they are stored, with times in Unix milliseconds."""
    for name in ("*", RUN_PREFIX, TEST_PREFIX):
        actor.check("list", "backup", name)
    backups = node.backups
    return {
        "runs": [*map(to_json, backups.runs())],
        "archives": [*map(to_json, backups.archives())],
        "restore_tests": [*map(to_json, backups.restore_tests())],
        "pruned": to_json(backups.pruned()),
        "retention_hold": to_json(backups.retention_hold()),
        "tested_ms": backups.tested_ms(),
    }


@operation("GET /v1/backup/position", returns=_POSITION, is_bound=True)
def get_backup_position(node: ApiNode, actor: Actor) -> Json:
    """Return the id of the cluster's history and the latest revision at each destination."""
    return node.continuous_backup.position(actor=actor).to_json()


@operation("POST /v1/backup/flush", returns=_POSITION, is_bound=True)
def flush_backup(node: ApiNode, actor: Actor) -> Json:
    """Upload pending changes now, and return the latest revision at each destination."""
    return node.continuous_backup.flush(actor=actor).to_json()


@operation("GET /v1/backup/timeline", returns=_TIMELINES, is_bound=True)
def get_backup_timeline(node: ApiNode, actor: Actor, dest: _Destination) -> Json:
    """Return the restorable ranges, gaps, required keys and conflicts of stored backups."""
    actor.check("list", "backup", "*")
    return node.repository.describe_timelines(dest).to_json()


@operation(
    "POST /v1/backup/verify",
    guard=lambda actor: actor.check("restore", "snapshot", "*"),
    returns=_VERIFIED,
    is_bound=True,
)
def verify_backup(node: ApiNode, dest: _Destination) -> Json:
    """Read and authenticate every stored object, and return the problems of each destination."""
    return node.repository.verify(dest).to_json()


@operation("GET /v1/backup/findings", returns={"destinations": map_of(_EXPECTATION)})
def list_backup_findings(node: ApiNode, actor: Actor) -> Json:
    """Return what each destination should hold, and what is known to be damaged or lost there."""
    from ..backup.damage_recorder import read_expectations  # This import loads the archive code.

    actor.check("list", "backup", "*")
    status = node.status()
    lags = status.outlook.exposures if status.outlook else ()
    names = (name for name in status.destinations if actor.may_see("backup", name))
    return {"destinations": to_json(read_expectations(node.backups, status.raft, names, lags))}


_Findings = Annotated[list[Json], [_DAMAGE]]


@operation(
    "POST /v1/backup/findings/{dest}", retry=Retry.SAFE, body="findings", returns={"dest": str}
)
def record_backup_findings(
    node: ApiNode, actor: Actor, dest: str, *, found: _Findings, disproved: _Findings
) -> Json:
    """Record the damage that a client found at a destination, and clear what it disproved."""
    from ..backup.damage_recorder import record_judgement
    from ..backup.findings import Judgement, is_plausible

    actor.check("write", "backup", dest)
    status = node.status()
    if dest not in status.destinations:
        raise CommandRejected("not_found", f"there is no destination {dest!r}")
    judgement = Judgement(tuple(map(parse_finding, found)), tuple(map(parse_finding, disproved)))
    if not all(map(is_plausible, judgement.found)):
        raise CommandRejected("invalid", "a finding does not describe a stored object or a range")
    record_judgement(node.backups, dest, judgement, status.revision, SystemClock().time_ms())
    return {"dest": dest}


@operation("GET /v1/backup/archives", returns=_ARCHIVES, is_bound=True)
def list_backup_archives(node: ApiNode, actor: Actor, dest: _Destination) -> Json:
    """List the cluster's archives at one or all destinations, newest first."""
    return node.stored.list(dest, actor=actor).to_json()


@operation("POST /v1/backup/archives", body=IGNORED, returns={"warnings": [str]}, is_bound=True)
def reconcile_backup_archives(node: ApiNode, actor: Actor) -> Json:
    """Update the backup records from what the destinations currently hold.

    Use this, for example, after providing another key for existing archives.
    """
    return {"warnings": [*node.stored.reconcile(actor=actor)]}


_Newest = Annotated[bool, flag("allow deleting the newest verified archive")]
_Versions = Annotated[bool, flag("plan for the noncurrent object versions that a bucket keeps")]


@operation("DELETE /v1/backup/archives/{name}", returns=map_of(_DELETED), is_bound=True)
def delete_backup_archive(
    node: ApiNode, actor: Actor, name: str, dest: _Destination, newest: _Newest
) -> Json:
    """Delete an archive from one destination, or from all that this node can reach."""
    result = node.stored.delete(name, dest, newest=newest, actor=actor)
    return {destination: deleted.to_json() for destination, deleted in result.items()}


@operation("GET /v1/backup/retention", returns=map_of(_PLAN), is_bound=True)
def get_backup_retention(
    node: ApiNode, actor: Actor, dest: _Destination, versions: _Versions
) -> Json:
    """Return what retention would delete now and why the rest is kept.

    With `versions`, the plan covers noncurrent object versions.
    """
    by_destination = node.stored.plans(dest, versions=versions, actor=actor)
    return {name: plan.to_json() for name, plan in by_destination.items()}


@operation("POST /v1/backup/retention/{dest}", body="prune", returns=_DELETED, is_bound=True)
def prune_backups(
    node: ApiNode,
    actor: Actor,
    dest: str,
    *,
    delete: list[str],
    changes: Annotated[str | None, str] = None,
    versions: bool = False,
) -> Json:
    """Delete exactly the archives in `delete`, provided that the plan still lists them all.

    If `changes` is set to the base archive of a plan, delete the change segments that this archive
    covers instead, or with `versions` their noncurrent versions. One request deletes as many
    segments as it can within a few seconds.
    """
    if changes is None:
        return node.stored.prune(dest, delete, actor=actor).to_json()
    return node.stored.prune_segments(dest, changes, versions=versions, actor=actor).to_json()


@operation("GET /v1/backup/tests", returns=list_of(_TEST))
def list_backup_tests(node: ApiNode, actor: Actor) -> Json:
    """List the recorded restore tests, newest first."""
    cluster = node.status().cluster
    items = [serialize_restore_test(test, cluster) for test in node.restore_tests.list(actor=actor)]
    return {"kind": "restore test", "items": items}


@operation("POST /v1/backup/tests", body=IGNORED, returns={"name": str})
def start_restore_test(node: ApiNode, actor: Actor) -> Json:
    """Start a restore test on this node and return the name under which it will be listed."""
    return {"name": node.restore_tests.start(actor=actor)}


def serialize_restore_test(test: RestoreTest, cluster: str) -> dict[str, Any]:
    """Return a restore test in the JSON form that the API and the CLI use."""
    from ..recovery.audit_report import build_test_report  # This import loads `html`.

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


@operation("POST /v1/backup/doctor", body=IGNORED, returns={"items": [_FINDING]}, is_bound=True)
def examine_backups(node: ApiNode, actor: Actor) -> Json:
    """Check everything that backups depend on, including one access to each destination."""
    return {"items": [finding.to_json() for finding in node.doctor.examine(actor=actor)]}


@operation("POST /v1/backup/key-copies", body="key copy", returns={"key_id": str})
def confirm_backup_key(node: ApiNode, actor: Actor, *, key_id: str) -> Json:
    """Record that the caller has a copy of the key that new backups are encrypted with."""
    node.doctor.confirm(key_id, actor=actor)
    return {"key_id": key_id}
