"""The API's route table, which is independent of any HTTP library.

Each handler takes the node, the actor and the call. It returns a reply or a command that is then
proposed for the actor, or raises a HeroctlError. The node's services check the permissions.
"""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Callable
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ..base.clock import SystemClock
from ..catalogue.access_control.acl import ANONYMOUS
from ..catalogue.access_control.authorization import OPERATOR, Actor
from ..catalogue.backup_records import filter_copies, list_active_locations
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
from .metrics import (
    collect_backup_metrics,
    collect_process_metrics,
    collect_restore_test_metrics,
    collect_task_metrics,
)
from .node_interface import ApiNode
from .restores import parse_restore_options, restore_stored_backup
from .route import Route, RouteHandler, StreamRoute
from .status import STALLED_AFTER_S
from .wire import ApiCall, ApiReply, encode, summarize_snapshot

if TYPE_CHECKING:
    from ..backup.save import Snapshot


def get_status(node: ApiNode, actor: Actor, _: ApiCall) -> ApiReply:
    """Return the status of the cluster as this node sees it."""
    return ApiReply(node.status().to_json(actor))


def check_liveness(node: ApiNode, _: Actor, __: ApiCall) -> ApiReply:
    """Check that this node's Raft thread is running (liveness probe)."""
    age_s = node.status().raft.tick_age_s
    if age_s > STALLED_AFTER_S:
        raise NodeFault(f"the Raft thread has been blocked for {age_s:.1f} s")
    return ApiReply({"status": "ok"})


def check_readiness(node: ApiNode, _: Actor, __: ApiCall) -> ApiReply:
    """Check that this node accepts writes (readiness probe)."""
    node_status = node.status()
    if node_status.mode is Mode.STARTING:
        raise NotApplied("this node is not part of the cluster yet, or has not applied its log yet")
    if not node_status.has_quorum:
        raise ReadOnly(f"mode is {node_status.mode}")
    if not node_status.is_ready:
        raise NotApplied(node_status.stall or "no leader is known")
    return ApiReply({"status": "ok", "mode": str(node_status.mode)})


def get_node_metrics(node: ApiNode, _: Actor, __: ApiCall) -> ApiReply:
    """Return the node's own metrics in the Prometheus text format."""
    return _render_metrics(node, OPERATOR)


def _get_node_metrics_with_token(node: ApiNode, actor: Actor, _: ApiCall) -> ApiReply:
    if actor.name == ANONYMOUS:
        error = CommandRejected(
            "denied", "no token was given, and api.metrics_require_token is set"
        )
        error.http_status = 401
        raise error
    return _render_metrics(node, actor)


def require_token_for_metrics(route: Route) -> Route:
    """Return the route as it is served with `api.metrics_require_token`."""
    if route.handler is not get_node_metrics:
        return route
    return replace(route, handler=_get_node_metrics_with_token, is_public=False)


def _render_metrics(node: ApiNode, actor: Actor) -> ApiReply:
    node_status, now_ms = node.status(), SystemClock().time_ms()
    locations = list_active_locations(
        node_status.destinations, (member.name for member in node_status.raft.members)
    )
    extra_metrics = metrics.run_collectors(
        {
            "process": collect_process_metrics,
            "backups": lambda: collect_backup_metrics(
                filter_copies(node.backups.archives(), locations), node_status.destinations, now_ms
            ),
            "restore_tests": lambda: collect_restore_test_metrics(
                node.backups.restore_tests(), now_ms
            ),
            "tasks": lambda: collect_task_metrics(node.tasks.list_local()),
        }
    )
    text = metrics.render_exposition(node_status, extra_metrics, actor)
    return ApiReply(text.encode(), content_type=metrics.CONTENT_TYPE)


def save_snapshot(
    node: ApiNode, actor: Actor, call: ApiCall, directory: Path
) -> tuple[Path, Snapshot, dict[str, Any]]:
    """Save a verified archive in `directory` and return its path, details and summary.

    With the `upload` flag, the archive also becomes a backup. The summary's `run` is then the name
    of the backup run, or None if there is no quorum to record it.
    """
    path, encrypted = directory / "snapshot", not call.parse_flag("unencrypted")
    if with_key := call.parse_flag("with_key"):
        actor.check("restore", "snapshot", "*")  # The key reveals every secret in the archive.
    if not call.parse_flag("upload"):
        saved = node.snapshot.save(path, encrypted=encrypted, actor=actor)
        file_key = node.repository.read_file_key(path) if with_key else None
        key_field = {} if file_key is None else {"file_key": b64encode(file_key).decode()}
        return path, saved, summarize_snapshot(saved) | key_field
    if not encrypted:
        raise UsageError("an unencrypted snapshot cannot be uploaded to backup destinations")
    node.planned.check(actor)
    saved = node.snapshot.save(path, actor=actor)
    try:
        run = node.planned.record_snapshot(path, saved.warning, actor=actor).name
    except NotApplied:
        run = None
    return path, saved, {**summarize_snapshot(saved), "run": run}


def force_bootstrap(
    node: ApiNode, actor: Actor, call: ApiCall, archive: Path, *, file_key: bytes | None = None
) -> ApiReply:
    """Force a bootstrap from `archive`, or preview it with `dry_run`, and return the report."""
    options = parse_restore_options(actor, call, file_key)
    return ApiReply(node.lifecycle.force_bootstrap(archive, options).to_json())


def restore_online(
    node: ApiNode, actor: Actor, call: ApiCall, archive: Path, *, file_key: bytes | None = None
) -> ApiReply:
    """Restore `archive` into the running cluster, or preview it, and return the report."""
    options = parse_restore_options(actor, call, file_key)
    return ApiReply(node.lifecycle.restore_online(archive, options, actor).to_json())


def get_openapi_document(_: ApiNode, __: Actor, ___: ApiCall) -> ApiReply:
    """Return this OpenAPI document."""
    return ApiReply(_encode_openapi_document())


@cache
def _encode_openapi_document() -> bytes:
    return encode(openapi.build_openapi_document(ROUTES))


def _build_resource_routes(
    kind: str, path: str, get_service: Callable[[ApiNode], Resource[Any]], put: RouteHandler
) -> tuple[Route, ...]:
    """Return the list, get, put and delete routes for a kind of resource."""
    item_path, document_schema = f"{path}/{{name:.+}}", schemas.make_read_schema(kind)
    written = schemas.PUT_TOKEN if kind == "token" else schemas.WRITTEN
    is_nonblocking = kind in _NONBLOCKING_KINDS
    delete = (
        resources.make_nonblocking_delete_handler(get_service)
        if is_nonblocking
        else resources.make_delete_handler(get_service)
    )
    write_route = partial(
        Route, is_conditional=True, is_idempotent=True, is_nonblocking=is_nonblocking
    )
    list_query = "prefix limit after consistency" + (
        " label.KEY selector" if kind in _LABELLED_KINDS else ""
    )
    if kind != "token":  # Tokens are not stored by name.
        list_query += " before changed_since" + (" lacks_copies" if kind == "job" else "")
    return (
        Route(
            "GET",
            path,
            resources.make_list_handler(kind, get_service),
            query=list_query,
            response=schemas.make_page_response(document_schema),
        ),
        Route(
            "GET",
            item_path,
            resources.make_get_handler(get_service),
            query="consistency",
            response=document_schema,
        ),
        write_route("PUT", item_path, put, body=schemas.DOCUMENTS[kind], response=written),
        write_route("DELETE", item_path, delete, response=schemas.WRITTEN),
    )


def _build_versioned_routes(
    kind: str, path: str, get_service: Callable[[ApiNode], Versioned[Any]], put: RouteHandler
) -> tuple[Route, ...]:
    """Return the standard routes of a resource plus its history and revert routes."""
    list_route, _, *writes = _build_resource_routes(kind, path, get_service, put)
    name_parameter, document_schema = "{name:.+}", schemas.make_read_schema(kind)
    get, list_versions = (
        resources.make_versioned_get_handler(get_service),
        history.make_history_handler(kind, get_service),
    )
    return (
        list_route,
        Route(
            "GET",
            f"{path}/{name_parameter}",
            get,
            query="version consistency",
            response=document_schema,
        ),
        *writes,
        Route(
            "GET",
            f"/v1/{kind}-history/{name_parameter}",
            list_versions,
            query="consistency",
            response=schemas.make_page_response(document_schema),
        ),
        Route(
            "POST",
            f"/v1/{kind}-revert/{name_parameter}",
            resources.make_revert_handler(get_service),
            is_conditional=True,
            is_idempotent=True,
            body=schemas.REVERT,
            response=schemas.WRITTEN,
        ),
    )


def get_key_rotation(node: ApiNode, actor: Actor, _: ApiCall) -> ApiReply:
    """Return the progress of rotating the key that encrypts secrets."""
    return ApiReply(node.rotation.progress(actor=actor).to_json())


def start_key_rotation(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Start rotating the key that encrypts secrets, or return the rotation in progress."""
    return ApiReply(node.rotation.begin(request_id=call.request_id, actor=actor).to_json())


# Writes of other kinds can block: secrets wait for the keyring, and ACL writes for current rows.
_NONBLOCKING_KINDS: Final = ("job", "setting", "ingress", "node")
_LABELLED_KINDS: Final = ("job", "node")
_SERIES_PATH: Final = "/v1/metrics/{name:.+}"
_HEALTH: Final = schemas.make_response(status=schemas.TEXT)
_ALL_SERIES: Final = schemas.make_page_response(schemas.SERIES)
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
        is_nonblocking=True,
        is_idempotent=True,
        body=schemas.JOB_STATUS,
        response=schemas.WRITTEN,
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
        resources.record_heartbeat,
        body=schemas.HEARTBEAT,
        response=schemas.make_response(state=schemas.TEXT),
    ),
    Route("POST", "/v1/acl/bootstrap", resources.bootstrap_acl, response=schemas.FIRST_TOKEN),
    Route("POST", "/v1/acl/reset", resources.reset_acl, response=schemas.FIRST_TOKEN),
    Route(
        "GET",
        "/v1/acl/can",
        resources.check_token_permission,
        query="token action resource name consistency",
        response=schemas.make_response(allowed=schemas.FLAG, why=schemas.TEXT),
    ),
    Route(
        "GET",
        "/v1/acl/who",
        resources.list_permitted_tokens,
        query="action resource name consistency",
        response=schemas.make_list_response(
            schemas.make_response(token=schemas.TEXT, allowed=schemas.FLAG, why=schemas.TEXT)
        ),
    ),
    Route("GET", "/v1/keyring", get_key_rotation, response=schemas.ROTATION),
    Route(
        "POST",
        "/v1/keyring/rotate",
        start_key_rotation,
        is_idempotent=True,
        response=schemas.ROTATION,
    ),
    Route(
        "GET",
        "/v1/metrics",
        resources.list_series,
        query="prefix consistency",
        response=_ALL_SERIES,
    ),
    Route(
        "GET",
        _SERIES_PATH,
        resources.get_samples,
        query="label.KEY selector since until step_s aggregate consistency",
        response=_ALL_SERIES,
    ),
    Route(
        "POST",
        "/v1/metrics",
        resources.append_samples,
        is_idempotent=True,
        body=schemas.BATCH,
        response=schemas.make_response(revision=schemas.COUNT, samples=schemas.COUNT),
    ),
    Route(
        "DELETE",
        _SERIES_PATH,
        resources.delete_series,
        is_idempotent=True,
        query="label.KEY",
        response=schemas.WRITTEN,
    ),
    Route(
        "POST",
        "/v1/transaction",
        operations.build_transaction,
        is_idempotent=True,
        body=schemas.make_request_body(
            "operations", operations=schemas.make_array(schemas.OPERATION)
        ),
        response=schemas.WRITTEN,
    ),
    Route(
        "POST",
        "/v1/read",
        operations.read_documents,
        query="consistency",
        body=schemas.make_request_body(
            "operations", operations=schemas.make_array(schemas.READ_OPERATION)
        ),
        response=schemas.make_response(
            items=schemas.make_array(schemas.MAP),
            refused=schemas.make_array(schemas.REFUSAL),
            next=schemas.make_nullable(schemas.COUNT),
        ),
    ),
    Route(
        "POST",
        "/v1/check",
        operations.check_operations,
        body=schemas.make_request_body(
            "operations", operations=schemas.make_array(schemas.CHECK_OPERATION)
        ),
        response=schemas.make_response(items=schemas.make_array(schemas.REFUSAL)),
    ),
    Route(
        "GET", "/v1/watch", StreamRoute.WATCH, query="prefix since rows", response=schemas.EVENTS
    ),
    Route("GET", "/v1/snapshot", StreamRoute.SNAPSHOT, query="unencrypted upload with_key"),
    Route(
        "POST",
        "/v1/snapshot",
        StreamRoute.RESTORE_ONLINE,
        query=_ONLINE_RESTORE_QUERY,
        response=schemas.MAP,
    ),
    Route("POST", "/v1/drill", StreamRoute.DRILL, is_public=True, response=schemas.MAP),
    Route("POST", "/v1/restore", StreamRoute.RESTORE, query=_RESTORE_QUERY, response=schemas.MAP),
    Route(
        "POST",
        "/v1/backup/restore/{name}",
        restore_stored_backup,
        query=_ONLINE_RESTORE_QUERY.replace(" archive_name", ""),
        response=schemas.MAP,
    ),
    Route("GET", "/v1/status", get_status, response=cluster.STATUS),
    Route(
        "GET",
        "/v1/audit",
        cluster.list_audit_records,
        query="after limit rights contains consistency",
        response=schemas.make_list_response(cluster.AUDIT_RECORD),
    ),
    Route(
        "GET",
        "/v1/audit/authors",
        history.get_revision_authors,
        query="revisions",
        response=schemas.make_response(authors=schemas.TEXT_MAP),
    ),
    Route(
        "GET",
        "/v1/audit/chain",
        cluster.get_audit_chain,
        query="consistency",
        response=schemas.make_response(chain=schemas.TEXT),
    ),
    Route(
        "GET",
        "/v1/cluster/members",
        cluster.list_members,
        query="consistency",
        response=schemas.make_list_response(cluster.MEMBER),
    ),
    Route(
        "DELETE",
        "/v1/cluster/members/{name}",
        cluster.remove_member,
        query="revoke",
        response=schemas.make_response(removed=schemas.TEXT),
    ),
    Route(
        "POST",
        "/v1/cluster/transfer-leader",
        cluster.transfer_leader,
        body=schemas.make_request_body(to=schemas.make_nullable(schemas.TEXT)),
        response=cluster.MEMBER,
    ),
    Route(
        "POST",
        "/v1/cluster/sync-time",
        cluster.sync_time,
        response=schemas.make_response(moved_s=schemas.NUMBER),
    ),
    Route(
        "POST",
        "/v1/cluster/join",
        cluster.join_cluster,
        body=schemas.make_request_body("address", address=schemas.TEXT),
        response=schemas.make_response(joining=schemas.TEXT),
    ),
    Route(
        "POST",
        "/v1/cluster/resume",
        cluster.resume_cluster,
        body=schemas.make_request_body(others_destroyed=schemas.FLAG),
        response=cluster.STATUS,
    ),
    Route(
        "POST",
        "/v1/cluster/yield",
        cluster.yield_generation,
        body=schemas.make_request_body(
            "to confirm_cluster", to=schemas.TEXT, confirm_cluster=schemas.TEXT
        ),
        response=schemas.make_response(done=schemas.TEXT),
    ),
    Route(
        "POST",
        "/v1/alerts/test",
        cluster.send_test_alerts,
        response=schemas.make_response(channels=schemas.make_array(schemas.MAP)),
    ),
    Route(
        "POST",
        "/v1/alerts/acknowledge",
        cluster.acknowledge_alert,
        body=schemas.make_request_body(
            "name", name=schemas.TEXT, subject=schemas.make_nullable(schemas.TEXT)
        ),
        response=schemas.MAP,
    ),
    *locks.ROUTES,
    *backups.ROUTES,
    *tasks.ROUTES,
    *extensions.ROUTES,
    Route("GET", "/v1/openapi.json", get_openapi_document, is_public=True, response=schemas.MAP),
    Route("GET", "/livez", check_liveness, is_public=True, response=_HEALTH),
    Route("GET", "/readyz", check_readiness, is_public=True, response=_HEALTH),
    Route("GET", "/metrics", get_node_metrics, is_public=True, is_scrape=True),
)
