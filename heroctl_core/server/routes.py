"""The API's route table, which is independent of any HTTP library.

Each handler takes the node, the actor and the call. It returns a Reply or a Command that is then
proposed for the actor, or raises a HeroctlError. The node's services check the permissions.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ..base.clock import SystemClock
from ..catalogue.access_control.acl import ANONYMOUS
from ..catalogue.access_control.authorization import OPERATOR, Actor
from ..catalogue.backup_records import places_in_use, within_reach
from ..catalogue.resources.base import Resource
from ..catalogue.resources.versions import Versioned
from ..errors import CommandRejected, NodeFault, NotApplied, ReadOnly, UsageError
from ..raft.interface import Mode
from . import (
    backups,
    cluster,
    extensions,
    history,
    locks,
    metrics,
    openapi,
    operations,
    resources,
    schemas,
    tasks,
)
from .metrics import backup_samples, process_facts, restore_test_samples, task_samples
from .node_interface import Node
from .restores import options_of, restore_stored
from .route import Function, Route, Stream
from .status import STALLED_AFTER_S
from .wire import Call, Reply, encode, summary

if TYPE_CHECKING:
    from ..backup.save import Snapshot


def status(node: Node, actor: Actor, _: Call) -> Reply:
    """Return the status of the cluster as this node sees it."""
    return Reply(node.status().to_json(actor))


def livez(node: Node, _: Actor, __: Call) -> Reply:
    """Check that this node's Raft thread is running (liveness probe)."""
    age_s = node.status().raft.tick_age_s
    if age_s > STALLED_AFTER_S:
        raise NodeFault(f"the Raft thread has been blocked for {age_s:.1f} s")
    return Reply({"status": "ok"})


def readyz(node: Node, _: Actor, __: Call) -> Reply:
    """Check that this node accepts writes (readiness probe)."""
    node_status = node.status()
    if node_status.mode is Mode.STARTING:
        raise NotApplied("this node is not part of the cluster yet, or has not applied its log yet")
    if not node_status.has_quorum:
        raise ReadOnly(f"mode is {node_status.mode}")
    if not node_status.is_ready:
        raise NotApplied(node_status.stall or "no leader is known")
    return Reply({"status": "ok", "mode": str(node_status.mode)})


def prometheus(node: Node, _: Actor, __: Call) -> Reply:
    """Return the node's own metrics in the Prometheus text format."""
    return _render_metrics(node, OPERATOR)


def _get_node_metrics_with_token(node: Node, actor: Actor, _: Call) -> Reply:
    if actor.name == ANONYMOUS:
        error = CommandRejected(
            "denied", "no token was given, and api.metrics_require_token is set"
        )
        error.http_status = 401
        raise error
    return _render_metrics(node, actor)


def require_token_for_metrics(route: Route) -> Route:
    """Return the route as it is served with `api.metrics_require_token`."""
    if route.function is not prometheus:
        return route
    return replace(route, function=_get_node_metrics_with_token, is_open=False)


def _render_metrics(node: Node, actor: Actor) -> Reply:
    node_status, now_ms = node.status(), SystemClock().time_ms()
    locations = places_in_use(
        node_status.destinations, (member.name for member in node_status.raft.members)
    )
    extra_metrics = metrics.collect(
        {
            "process": process_facts,
            "backups": lambda: backup_samples(
                within_reach(node.backups.archives(), locations), node_status.destinations, now_ms
            ),
            "restore_tests": lambda: restore_test_samples(node.backups.restore_tests(), now_ms),
            "tasks": lambda: task_samples(node.tasks.here()),
        }
    )
    text = metrics.exposition(node_status, extra_metrics, actor)
    return Reply(text.encode(), content_type=metrics.CONTENT_TYPE)


def save_snapshot(
    node: Node, actor: Actor, call: Call, directory: Path
) -> tuple[Path, Snapshot, dict[str, Any]]:
    """Save a verified archive in `directory` and return its path, details and summary.

    With the `upload` flag, the archive also becomes a backup. The summary's `run` is then the name
    of the backup run, or None if there is no quorum to record it.
    """
    path, encrypted = directory / "snapshot", not call.flag("unencrypted")
    if not call.flag("upload"):
        saved = node.snapshot.save(path, encrypted=encrypted, actor=actor)
        return path, saved, summary(saved)
    if not encrypted:
        raise UsageError("an unencrypted snapshot cannot be uploaded to backup destinations")
    node.planned.check(actor)
    saved = node.snapshot.save(path, actor=actor)
    try:
        run = node.planned.take(path, saved.warning, actor=actor).name
    except NotApplied:
        run = None
    return path, saved, {**summary(saved), "run": run}


def restore(
    node: Node, actor: Actor, call: Call, archive: Path, *, file_key: bytes | None = None
) -> Reply:
    """Force a bootstrap from `archive`, or preview it with `dry_run`, and return the report."""
    options = options_of(actor, call, file_key)
    return Reply(node.lifecycle.force_bootstrap(archive, options).to_json())


def restore_online(
    node: Node, actor: Actor, call: Call, archive: Path, *, file_key: bytes | None = None
) -> Reply:
    """Restore `archive` into the running cluster, or preview it, and return the report."""
    options = options_of(actor, call, file_key)
    return Reply(node.lifecycle.restore_online(archive, options, actor).to_json())


def description(_: Node, __: Actor, ___: Call) -> Reply:
    """Return this OpenAPI document."""
    return Reply(_encode_openapi_document())


@cache
def _encode_openapi_document() -> bytes:
    return encode(openapi.document(ROUTES))


def _build_resource_routes(
    kind: str, path: str, get_service: Callable[[Node], Resource[Any]], put: Function
) -> tuple[Route, ...]:
    """Return the list, get, put and delete routes for a kind of resource."""
    item_path, document_schema = f"{path}/{{name:.+}}", schemas.shown(kind)
    written = schemas.PUT_TOKEN if kind == "token" else schemas.WRITTEN
    is_nonblocking = kind in _NONBLOCKING_KINDS
    delete = resources.drops(get_service) if is_nonblocking else resources.deletes(get_service)
    write_route = partial(Route, is_conditional=True, is_once=True, is_quick=is_nonblocking)
    list_query = "prefix limit after consistency" + (
        " label.KEY selector" if kind in _LABELLED_KINDS else ""
    )
    if kind != "token":  # Tokens are not stored by name.
        list_query += " before changed_since" + (" lacks_copies" if kind == "job" else "")
    return (
        Route(
            "GET",
            path,
            resources.lists(kind, get_service),
            query=list_query,
            answer=schemas.page(document_schema),
        ),
        Route(
            "GET",
            item_path,
            resources.gets(get_service),
            query="consistency",
            answer=document_schema,
        ),
        write_route("PUT", item_path, put, body=schemas.DOCUMENTS[kind], answer=written),
        write_route("DELETE", item_path, delete, answer=schemas.WRITTEN),
    )


def _build_versioned_routes(
    kind: str, path: str, get_service: Callable[[Node], Versioned[Any]], put: Function
) -> tuple[Route, ...]:
    """Return the standard routes of a resource plus its history and revert routes."""
    list_route, _, *writes = _build_resource_routes(kind, path, get_service, put)
    name_parameter, document_schema = "{name:.+}", schemas.shown(kind)
    get, list_versions = resources.gets_version(get_service), history.history(kind, get_service)
    return (
        list_route,
        Route(
            "GET",
            f"{path}/{name_parameter}",
            get,
            query="version consistency",
            answer=document_schema,
        ),
        *writes,
        Route(
            "GET",
            f"/v1/{kind}-history/{name_parameter}",
            list_versions,
            query="consistency",
            answer=schemas.page(document_schema),
        ),
        Route(
            "POST",
            f"/v1/{kind}-revert/{name_parameter}",
            resources.reverts(get_service),
            is_conditional=True,
            is_once=True,
            body=schemas.REVERT,
            answer=schemas.WRITTEN,
        ),
    )


def rotation(node: Node, actor: Actor, _: Call) -> Reply:
    """Return the progress of rotating the key that encrypts secrets."""
    return Reply(node.rotation.progress(actor=actor).to_json())


def rotate(node: Node, actor: Actor, call: Call) -> Reply:
    """Start rotating the key that encrypts secrets, or return the rotation in progress."""
    return Reply(node.rotation.begin(request_id=call.request_id, actor=actor).to_json())


# Writes of other kinds can block: secrets wait for the keyring, and ACL writes for current rows.
_NONBLOCKING_KINDS: Final = ("job", "setting", "ingress", "node")
_LABELLED_KINDS: Final = ("job", "node")
_SERIES_PATH: Final = "/v1/metrics/{name:.+}"
_HEALTH: Final = schemas.answer(status=schemas.TEXT)
_ALL_SERIES: Final = schemas.page(schemas.SERIES)
_RESTORE_QUERY: Final = (
    "confirm_cluster expect_sha256 unencrypted revoke_tokens paused archive_name without "
    "dry_run plan"
)
_ONLINE_RESTORE_QUERY: Final = f"{_RESTORE_QUERY} present_epoch"

ROUTES: Final[tuple[Route, ...]] = (
    *_build_versioned_routes("job", "/v1/jobs", lambda node: node.jobs, resources.put_job),
    Route(
        "PUT",
        "/v1/job-status/{name:.+}",
        resources.put_job_status,
        is_quick=True,
        is_once=True,
        body=schemas.JOB_STATUS,
        answer=schemas.WRITTEN,
    ),
    *_build_versioned_routes(
        "secret", "/v1/secrets", lambda node: node.secrets, resources.put_secret
    ),
    *_build_versioned_routes(
        "setting", "/v1/settings", lambda node: node.settings, resources.put_setting
    ),
    *_build_resource_routes(
        "policy", "/v1/acl/policies", lambda node: node.acl.policies, resources.put_policy
    ),
    *_build_resource_routes(
        "role", "/v1/acl/roles", lambda node: node.acl.roles, resources.put_role
    ),
    *_build_resource_routes(
        "token", "/v1/acl/tokens", lambda node: node.acl.tokens, resources.put_token
    ),
    *_build_resource_routes(
        "ingress", "/v1/ingress", lambda node: node.ingress, resources.put_ingress
    ),
    *_build_resource_routes("node", "/v1/nodes", lambda node: node.nodes, resources.put_node),
    Route(
        "PUT",
        "/v1/node-heartbeat/{name:.+}",
        resources.heartbeat,
        body=schemas.HEARTBEAT,
        answer=schemas.answer(state=schemas.TEXT),
    ),
    Route("POST", "/v1/acl/bootstrap", resources.bootstrap, answer=schemas.MADE),
    Route("POST", "/v1/acl/reset", resources.reset, answer=schemas.MADE),
    Route(
        "GET",
        "/v1/acl/can",
        resources.can,
        query="token action resource name consistency",
        answer=schemas.answer(allowed=schemas.FLAG, why=schemas.TEXT),
    ),
    Route(
        "GET",
        "/v1/acl/who",
        resources.who,
        query="action resource name consistency",
        answer=schemas.items(
            schemas.answer(token=schemas.TEXT, allowed=schemas.FLAG, why=schemas.TEXT)
        ),
    ),
    Route("GET", "/v1/keyring", rotation, answer=schemas.ROTATION),
    Route("POST", "/v1/keyring/rotate", rotate, is_once=True, answer=schemas.ROTATION),
    Route(
        "GET", "/v1/metrics", resources.list_series, query="prefix consistency", answer=_ALL_SERIES
    ),
    Route(
        "GET",
        _SERIES_PATH,
        resources.get_samples,
        query="label.KEY selector since until step_s aggregate consistency",
        answer=_ALL_SERIES,
    ),
    Route(
        "POST",
        "/v1/metrics",
        resources.append_samples,
        is_once=True,
        body=schemas.BATCH,
        answer=schemas.answer(revision=schemas.COUNT, samples=schemas.COUNT),
    ),
    Route(
        "DELETE",
        _SERIES_PATH,
        resources.delete_series,
        is_once=True,
        query="label.KEY",
        answer=schemas.WRITTEN,
    ),
    Route(
        "POST",
        "/v1/transaction",
        operations.transact,
        is_once=True,
        body=schemas.body("operations", operations=schemas.listed(schemas.OPERATION)),
        answer=schemas.WRITTEN,
    ),
    Route(
        "POST",
        "/v1/read",
        operations.get,
        query="consistency",
        body=schemas.body("operations", operations=schemas.listed(schemas.NAMED)),
        answer=schemas.answer(
            items=schemas.listed(schemas.MAP),
            refused=schemas.listed(schemas.REFUSAL),
            next=schemas.optional(schemas.COUNT),
        ),
    ),
    Route(
        "POST",
        "/v1/check",
        operations.check,
        body=schemas.body("operations", operations=schemas.listed(schemas.CHECKED)),
        answer=schemas.answer(items=schemas.listed(schemas.REFUSAL)),
    ),
    Route("GET", "/v1/watch", Stream.WATCH, query="prefix since rows", answer=schemas.EVENTS),
    Route("GET", "/v1/snapshot", Stream.SNAPSHOT, query="unencrypted upload"),
    Route(
        "POST",
        "/v1/snapshot",
        Stream.RESTORE_ONLINE,
        query=_ONLINE_RESTORE_QUERY,
        answer=schemas.MAP,
    ),
    Route("POST", "/v1/drill", Stream.DRILL, is_open=True, answer=schemas.MAP),
    Route("POST", "/v1/restore", Stream.RESTORE, query=_RESTORE_QUERY, answer=schemas.MAP),
    Route(
        "POST",
        "/v1/backup/restore/{name}",
        restore_stored,
        query=_ONLINE_RESTORE_QUERY.replace(" archive_name", ""),
        answer=schemas.MAP,
    ),
    Route("GET", "/v1/status", status, answer=cluster.STATUS),
    Route(
        "GET",
        "/v1/audit",
        cluster.audit_records,
        query="after limit rights contains consistency",
        answer=schemas.items(cluster.AUDIT_RECORD),
    ),
    Route(
        "GET",
        "/v1/audit/authors",
        history.authors,
        query="revisions",
        answer=schemas.answer(authors=schemas.TEXTS),
    ),
    Route(
        "GET",
        "/v1/audit/chain",
        cluster.audit_chain,
        query="consistency",
        answer=schemas.answer(chain=schemas.TEXT),
    ),
    Route(
        "GET",
        "/v1/cluster/members",
        cluster.members,
        query="consistency",
        answer=schemas.items(cluster.MEMBER),
    ),
    Route(
        "DELETE",
        "/v1/cluster/members/{name}",
        cluster.remove,
        query="revoke",
        answer=schemas.answer(removed=schemas.TEXT),
    ),
    Route(
        "POST",
        "/v1/cluster/transfer-leader",
        cluster.transfer_leader,
        body=schemas.body(to=schemas.optional(schemas.TEXT)),
        answer=cluster.MEMBER,
    ),
    Route(
        "POST",
        "/v1/cluster/sync-time",
        cluster.sync_time,
        answer=schemas.answer(moved_s=schemas.NUMBER),
    ),
    Route(
        "POST",
        "/v1/cluster/join",
        cluster.join,
        body=schemas.body("address", address=schemas.TEXT),
        answer=schemas.answer(joining=schemas.TEXT),
    ),
    Route(
        "POST",
        "/v1/cluster/resume",
        cluster.resume,
        body=schemas.body(others_destroyed=schemas.FLAG),
        answer=cluster.STATUS,
    ),
    Route(
        "POST",
        "/v1/cluster/yield",
        cluster.yield_to,
        body=schemas.body("to confirm_cluster", to=schemas.TEXT, confirm_cluster=schemas.TEXT),
        answer=schemas.answer(done=schemas.TEXT),
    ),
    Route(
        "POST",
        "/v1/alerts/test",
        cluster.try_channels,
        answer=schemas.answer(channels=schemas.listed(schemas.MAP)),
    ),
    Route(
        "POST",
        "/v1/alerts/acknowledge",
        cluster.acknowledge,
        body=schemas.body("name", name=schemas.TEXT, subject=schemas.optional(schemas.TEXT)),
        answer=schemas.MAP,
    ),
    *locks.ROUTES,
    *backups.ROUTES,
    *tasks.ROUTES,
    *extensions.ROUTES,
    Route("GET", "/v1/openapi.json", description, is_open=True, answer=schemas.MAP),
    Route("GET", "/livez", livez, is_open=True, answer=_HEALTH),
    Route("GET", "/readyz", readyz, is_open=True, answer=_HEALTH),
    Route("GET", "/metrics", prometheus, is_open=True, is_scrape=True),
)
