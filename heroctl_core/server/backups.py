"""The routes of backups: runs and their schedule, what is stored, restore tests, the doctor. Rights
are checked by what `node` gives."""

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
    """The schedule of this node's configuration in words, and the next times."""
    return Reply(node.planned.timetable(actor=actor).to_json())


def runs(node: Node, actor: Actor, _: Call) -> Reply:
    """The runs that the cluster remembers with the copies that they made, the newest first."""
    found = [progress.to_json() for progress in node.planned.runs(actor=actor)]
    return Reply({"kind": "backup run", "items": found})


def run(node: Node, actor: Actor, call: Call) -> Reply:
    """One run, or its newest attempt when it had to begin anew."""
    return Reply(node.planned.progress(call.names["name"], actor=actor).to_json())


def ask(node: Node, actor: Actor, call: Call) -> Reply:
    """Asks the leader for a backup now."""
    body = documents.fields(call, "backup run", "accept_older")
    accept_older = bool(body.get("accept_older"))
    asked = node.planned.ask(accept_older=accept_older, request_id=call.request_id, actor=actor)
    return Reply(asked.to_json())


_RUN: Final = schemas.answer(name=schemas.TEXT, state=schemas.TEXT, copies=schemas.MAP)


def overview(node: Node, actor: Actor, _: Call) -> Reply:
    """Each snapshot's copies, whether the rule 3-2-1 holds, what retention did last, and how far
    the changes are stored."""
    shown, times = node.stored.overview(actor=actor).to_json(), node.planned.timetable()
    shown["next_run"] = times.to_json()["next_at"][0] if times.enabled else None
    shown["keys"] = [*node.doctor.keys()]
    outlook = node.status().outlook
    return Reply(shown | {"exposure": None if outlook is None else outlook.to_json()})


def flush(node: Node, actor: Actor, call: Call) -> Reply:
    """Store pending changes at every destination now, and return how far each one is."""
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
    """The cluster's archives at one destination or at all, the newest first."""
    return Reply(node.stored.list(call.query.get("dest"), actor=actor).to_json())


def reconcile(node: Node, actor: Actor, _: Call) -> Reply:
    """Notes what is at the destinations now, as after another key for archives that exist."""
    return Reply({"warnings": [*node.stored.reconcile(actor=actor)]})


def plans(node: Node, actor: Actor, call: Call) -> Reply:
    """What retention would delete now, and why the rest stays; with `versions` of former ones."""
    versions = call.flag("versions")
    found = node.stored.plans(call.query.get("dest"), versions=versions, actor=actor)
    return Reply({name: plan.to_json() for name, plan in found.items()})


def prune(node: Node, actor: Actor, call: Call) -> Reply:
    """Deletes exactly the archives in `delete`, when the plan still names each of them. `changes`
    is the base of a plan: then it is the pieces that are in that archive, or with `versions` the
    former ones, as many as some seconds allow."""
    body = documents.fields(call, "prune", "delete changes versions")
    names, base = documents.required(body, "prune", "delete"), body.get("changes")
    if base is None:
        done = node.stored.prune(call.names["dest"], names, actor=actor)
    else:
        versions = bool(body.get("versions"))
        done = node.stored.prune_pieces(call.names["dest"], base, versions=versions, actor=actor)
    return Reply(done.to_json())


def delete_archive(node: Node, actor: Actor, call: Call) -> Reply:
    """Deletes one archive, at one destination or wherever this node can."""
    name, newest = call.names["name"], call.flag("newest")
    done = node.stored.delete(name, call.query.get("dest"), newest=newest, actor=actor)
    return Reply({place: deleted.to_json() for place, deleted in done.items()})


_DELETED: Final = schemas.answer(deleted=schemas.listed(schemas.TEXT), skipped=schemas.TEXTS)


def list_tests(node: Node, actor: Actor, _: Call) -> Reply:
    """The restore tests that the cluster remembers, the newest first."""
    cluster = node.status().cluster
    found = [shown_test(test, cluster) for test in node.restore_tests.list(actor=actor)]
    return Reply({"kind": "restore test", "items": found})


def ask_test(node: Node, actor: Actor, _: Call) -> Reply:
    """Begins a restore test on this node; it is listed under that name when it has ended."""
    return Reply({"name": node.restore_tests.ask(actor=actor)})


def shown_test(test: RestoreTest, cluster: str) -> dict[str, Any]:
    """A restore test as the API and the command line show it."""
    told: dict[str, Any] = {"name": test.name, **to_json(test)}
    for key in ("started", "ended", "scheduled"):
        time_ms = told.pop(f"{key}_ms")
        told[f"{key}_at"] = None if time_ms is None else rfc3339(time_ms)
    recovery_s = round(sum(test.seconds.values()), 3) or None
    return {**told, "recovery_s": recovery_s, "evidence": of_test(test, cluster).to_json()}


_TEST: Final = schemas.answer(name=schemas.TEXT, verdict=schemas.TEXT, started_at=schemas.TIME)


def examine(node: Node, actor: Actor, _: Call) -> Reply:
    """What is well and what is not with all that backups need; uses each destination once."""
    return Reply({"items": [finding.to_json() for finding in node.doctor.examine(actor=actor)]})


def confirm(node: Node, actor: Actor, call: Call) -> Reply:
    """Notes that somebody has a copy of the key that new backups need."""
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
