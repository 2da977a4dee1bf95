"""Route handlers for resources, which translate between documents and catalogue calls.

Each handler takes the node, the actor and the call. It returns a reply or the command for a write,
or raises a HeroctlError. The catalogue checks the permissions.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, Final, Protocol

from .. import limits
from ..catalogue.access_control.acl import ANONYMOUS
from ..catalogue.access_control.authorization import Actor
from ..catalogue.reads import Fields
from ..catalogue.resources.base import ReadOnlyResource, Resource
from ..catalogue.resources.jobs import is_missing_replicas
from ..catalogue.resources.versions import Versioned
from ..state.commands import Command
from ..state.points import Sample
from . import documents
from .node_interface import ApiNode
from .route import RouteHandler
from .wire import ApiCall, ApiReply, encode

PAGE_ITEMS: Final = 1000
PAGE_BYTES: Final = 4 * limits.MIB  # A page stays in memory until a slow client has read it.
_VERSION_MAX: Final = 10**12
_SAMPLES_PER_WRITE: Final = 4000  # This many samples fit comfortably into one log entry.
_STEP_MAX_S: Final = 7 * 24 * 3600


class _WriteResult(documents.JsonConvertible, Protocol):
    @property
    def revision(self) -> int: ...


def _build_write_reply(written: _WriteResult) -> ApiReply:
    return ApiReply(written.to_json(), revision=written.revision)


def make_list_handler(
    kind: str, get_service: Callable[[ApiNode], ReadOnlyResource[Any]]
) -> RouteHandler:
    """Return a handler that lists resources of this kind."""

    def list_resources(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
        """List one page of the resources that the caller may see, ordered by name.

        `total` is the overall count. It is absent if counting would require reading every row.
        """
        limit, service = (
            call.parse_integer("limit", maximum=PAGE_ITEMS) or PAGE_ITEMS,
            get_service(node),
        )
        prefix = call.query.get("prefix", "")
        before, predicate = call.query.get("before"), _build_row_filter(call)
        options: dict[str, Any] = {
            "labels": call.selector,
            "limit": limit,
            "after": call.query.get("after"),
            "consistency": call.consistency,
            "actor": actor,
        }
        if before is None and predicate is None:
            items = service.list(prefix, **options)
        else:
            items = service.page(prefix, **options, before=before, fits=predicate)
        total = None
        if (
            not call.selector
            and predicate is None
            and service.keyed_by_name
            and actor.sees_all(service.right)
        ):
            total = node.view(consistency="stale").count(service.table, service.prefix + prefix)
        # With `before`, more rows always follow this page.
        page_size = limit if before is None else len(items) or 1
        return ApiReply(encode_page(kind, items, page_size, total), stale=call.is_stale)

    return list_resources


def _build_row_filter(call: ApiCall) -> Callable[[Fields], bool] | None:
    """Return a predicate for the query's filters other than name and labels, or None."""
    predicates: list[Callable[[Fields], bool]] = []
    if call.parse_flag("lacks_copies"):
        predicates.append(is_missing_replicas)
    if (since := call.query.get("changed_since")) is not None:
        since_ms = documents.parse_time_ms("changed_since", since)
        predicates.append(lambda fields: fields["modified_ms"] >= since_ms)
    return (lambda fields: all(matches(fields) for matches in predicates)) if predicates else None


def encode_page(kind: str, items: Sequence[Any], limit: int, total: int | None = None) -> bytes:
    """Encode as many items as fit into one response, with the cursor of the next page."""
    encoded: list[bytes] = []
    size = 0
    for item in items:
        encoded.append(documents.encode_document(documents.serialize_resource(item)))
        size += len(encoded[-1])
        if size >= PAGE_BYTES:
            break
    is_last = len(encoded) == len(items) < limit
    next_name = None if is_last else items[len(encoded) - 1].name
    total_field = b"" if total is None else b',"total":%b' % encode(total)
    parts = encode(kind), b",".join(encoded), encode(next_name), total_field
    return b'{"kind":%b,"items":[%b],"next":%b%b}' % parts


def make_get_handler(get_service: Callable[[ApiNode], ReadOnlyResource[Any]]) -> RouteHandler:
    """Return a handler that reads one resource."""

    def get_resource(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
        """Return the resource with this name."""
        resource = get_service(node).get(
            call.names["name"], consistency=call.consistency, actor=actor
        )
        return _build_document_reply(resource, call)

    return get_resource


def make_versioned_get_handler(get_service: Callable[[ApiNode], Versioned[Any]]) -> RouteHandler:
    """Return a handler that reads one resource, optionally at an earlier version."""

    def get_resource_version(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
        """Return the current or an earlier version of the resource with this name."""
        resource = get_service(node).get(
            call.names["name"],
            version=call.parse_integer("version", maximum=_VERSION_MAX),
            consistency=call.consistency,
            actor=actor,
        )
        return _build_document_reply(resource, call)

    return get_resource_version


def _build_document_reply(resource: documents.JsonConvertible, call: ApiCall) -> ApiReply:
    """Return a reply with the resource's document and its revision as the ETag.

    There is no ETag if the document includes a job's status or a node's state. These change without
    a new revision, so a conditional request would wrongly report no change.
    """
    document = documents.serialize_resource(resource)
    meta, body = document["meta"], documents.encode_document(document)
    has_etag = meta.keys().isdisjoint(("state", "status"))
    return ApiReply(body, stale=call.is_stale, revision=meta["revision"] if has_etag else None)


def make_revert_handler(get_service: Callable[[ApiNode], Versioned[Any]]) -> RouteHandler:
    """Return a handler that reverts a resource to an earlier version."""

    def revert_resource(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
        """Revert the resource by writing an earlier version as a new version."""
        to = documents.validate_fields(call, "revert", "version").get("version")
        return _build_write_reply(
            get_service(node).revert(call.names["name"], to=to, **_build_write_options(actor, call))
        )

    return revert_resource


def make_delete_handler(get_service: Callable[[ApiNode], Resource[Any]]) -> RouteHandler:
    """Return a blocking handler that deletes a resource through its service."""

    def delete_resource(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
        """Delete the resource with this name."""
        return _build_write_reply(
            get_service(node).delete(call.names["name"], **_build_write_options(actor, call))
        )

    return delete_resource


def make_nonblocking_delete_handler(
    get_service: Callable[[ApiNode], Resource[Any]],
) -> RouteHandler:
    """Return a non-blocking handler for kinds that can be deleted with a single command."""

    def build_delete_command(node: ApiNode, _: Actor, call: ApiCall) -> Command:
        """Delete the resource with this name."""
        return get_service(node).delete_command(call.names["name"], expect=call.expect)

    return build_delete_command


def _build_write_options(actor: Actor, call: ApiCall) -> dict[str, Any]:
    """Return the keyword arguments that every single-row write takes."""
    return {"expect": call.expect, "request_id": call.request_id, "actor": actor}


def put_job(node: ApiNode, _: Actor, call: ApiCall) -> Command:
    """Create or update a job."""
    body = documents.validate_fields(call, "job", "labels spec")
    spec = documents.require_field(body, "job", "spec")
    name, labels = call.names["name"], body.get("labels")
    return node.jobs.put_command(name, spec, labels=labels, expect=call.expect)


def put_job_status(node: ApiNode, _: Actor, call: ApiCall) -> Command:
    """Record the observed status of a job."""
    body = documents.validate_fields(call, "job status", "status")
    status = documents.require_field(body, "job status", "status")
    return node.jobs.status_command(call.names["name"], status)


def put_secret(node: ApiNode, actor: Actor, call: ApiCall) -> Command:
    """Encrypt and store a secret."""
    body = documents.validate_fields(call, "secret", "value value_base64 metadata")
    name = call.names["name"]
    value, metadata = documents.parse_secret_value(name, body), body.get("metadata")
    return node.secrets.put_command(name, value, metadata=metadata, expect=call.expect, actor=actor)


def put_setting(node: ApiNode, _: Actor, call: ApiCall) -> Command:
    """Create or update a setting."""
    body = documents.validate_fields(call, "setting", "value")
    if "value" not in body:  # null is a valid value, so only a missing key is an error.
        documents.require_field(body, "setting", "value")
    return node.settings.put_command(call.names["name"], body["value"], expect=call.expect)


def put_policy(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Create or update a policy."""
    body = documents.validate_fields(call, "policy", "rules")
    rules = documents.require_field(body, "policy", "rules")
    written = node.acl.put_policy(
        call.names["name"], rules, **_build_write_options(actor, call)
    ).to_json()
    if call.names["name"] == ANONYMOUS:
        written["warnings"] = list(node.acl.warnings())
    return ApiReply(written)


def put_role(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Create or update a role."""
    body = documents.validate_fields(call, "role", "policies")
    policies = documents.require_field(body, "role", "policies")
    return _build_write_reply(
        node.acl.roles.put(call.names["name"], policies, **_build_write_options(actor, call))
    )


def put_token(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Create or update a token. The secret of a new token appears only in this response."""
    body = documents.validate_fields(call, "token", "policies roles expires accessor")
    grants = {field: body[field] for field in ("policies", "roles") if body.get(field) is not None}
    if not grants:
        documents.require_field(body, "token", "policies")
    expires = body.get("expires")
    expires_ms = None if expires is None else documents.parse_expiry_ms(expires, node.acl.time_ms())
    return _build_write_reply(
        node.acl.put_token(
            call.names["name"], **grants, expires_ms=expires_ms, **_build_write_options(actor, call)
        )
    )


def bootstrap_acl(node: ApiNode, actor: Actor, _: ApiCall) -> ApiReply:
    """Create the first token."""
    return _build_write_reply(node.acl.bootstrap(actor=actor))


def reset_acl(node: ApiNode, actor: Actor, _: ApiCall) -> ApiReply:
    """Revoke all tokens and create a new first token."""
    return _build_write_reply(node.acl.reset(actor=actor))


def check_token_permission(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Check whether a token may perform an action, and return the decision with its reason."""
    query = {field: call.query.get(field, "") for field in ("token", "action", "resource", "name")}
    decision = node.acl.can(**query, consistency=call.consistency, actor=actor)
    return ApiReply(decision.to_json(), stale=call.is_stale)


def list_permitted_tokens(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """List the tokens that may perform an action, by name, each with the reason."""
    query = {field: call.query.get(field, "") for field in ("action", "resource", "name")}
    decisions = node.acl.who(**query, consistency=call.consistency, actor=actor)
    items = [{"token": token, **decision.to_json()} for token, decision in decisions.items()]
    return ApiReply({"kind": "decision", "items": items}, stale=call.is_stale)


def put_ingress(node: ApiNode, _: Actor, call: ApiCall) -> Command:
    """Create or update an ingress route."""
    body = documents.validate_fields(call, "ingress", "host path job port tls")
    for field in ("host", "job", "port"):
        documents.require_field(body, "ingress", field)
    spec = {key: body[key] for key in ("host", "path", "job", "port", "tls") if key in body}
    return node.ingress.put_command(call.names["name"], **spec, expect=call.expect)


def put_node(node: ApiNode, _: Actor, call: ApiCall) -> Command:
    """Create or update a node in the catalogue."""
    spec = documents.parse_node_spec(call)
    return node.nodes.put_command(call.names["name"], **spec, expect=call.expect)


def record_heartbeat(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Report that a node in the catalogue is alive."""
    ttl_s = documents.validate_fields(call, "heartbeat", "ttl_s").get("ttl_s")
    node.nodes.heartbeat(call.names["name"], ttl_s=ttl_s, actor=actor)
    return ApiReply({"state": "ready"})


def list_series(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """List all metric series with their latest values, in a single response."""
    all_series = node.metrics.list(
        call.query.get("prefix", ""), consistency=call.consistency, actor=actor
    )
    items = [documents.serialize_series(series, with_samples=False) for series in all_series]
    return ApiReply({"kind": "metrics", "items": items, "next": None}, stale=call.is_stale)


def get_samples(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Return the samples of a metric series, grouped by labels.

    `label.KEY=VALUE`, `selector`, `since` and `until` filter the samples. `step_s` and `aggregate`
    downsample them.
    """
    since, until = call.query.get("since"), call.query.get("until")
    step_s = call.parse_integer("step_s", maximum=_STEP_MAX_S)
    all_series = node.metrics.get(
        call.names["name"],
        labels=call.selector,
        start_ms=0 if since is None else documents.parse_time_ms("since", since),
        end_ms=None if until is None else documents.parse_time_ms("until", until),
        step_ms=None if step_s is None else step_s * 1000,
        aggregate=call.query.get("aggregate", "mean"),
        consistency=call.consistency,
        actor=actor,
    )
    items = [documents.serialize_series(series, with_samples=True) for series in all_series]
    return ApiReply({"kind": "metrics", "items": items, "next": None}, stale=call.is_stale)


def append_samples(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Append the samples of one metrics document, or of a list of documents in one write.

    The request is safe to repeat, because a sample replaces any earlier one with the same time.
    """
    if isinstance(call.body, list):
        batch = [_parse_metrics_document(call._replace(body=document)) for document in call.body]
        count = sum(len(samples) for _, _, samples in batch)
        written = node.metrics.append_all(batch, request_id=call.request_id, actor=actor)
        return ApiReply({**written.to_json(), "samples": count})
    name, labels, samples = _parse_metrics_document(call)
    revision = None
    for first in range(0, max(len(samples), 1), _SAMPLES_PER_WRITE):
        part = samples[first : first + _SAMPLES_PER_WRITE]
        revision = node.metrics.append(name, part, labels=labels, actor=actor).revision
    return ApiReply({"revision": revision, "samples": len(samples)})


def delete_series(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Delete the metric series with this name, optionally filtered by `label.KEY=VALUE`."""
    written = node.metrics.delete(
        call.names["name"],
        labels=call.labels,
        request_id=call.request_id,
        actor=actor,
    )
    return ApiReply(written.to_json())


def _parse_metrics_document(call: ApiCall) -> tuple[str, Any, list[Sample]]:
    """Return the series name, labels and samples of a metrics document."""
    body = documents.validate_fields(
        call, "metrics", "labels start step_s values samples", key="series"
    )
    name = documents.require_field(body, "metrics", "series")
    return name, body.get("labels"), documents.parse_samples(body)
