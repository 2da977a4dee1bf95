"""The operations that kinds of resources have in common: list, get, delete, history, revert."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from itertools import zip_longest
from operator import attrgetter
from typing import Annotated, Any, Final

from ..base.codec import unpack
from ..base.json_text import diff_fields
from ..base.kinds import KINDS
from ..responses.common import DeletedJson, DeletionPreviewJson, PageJson
from ..services.access_control.authorization import Actor
from ..services.reads import Fields, StoredRow
from ..services.resources.base import ReadOnlyResource, Resource
from ..services.resources.jobs import is_missing_replicas
from ..services.values import ENCODED_FIELDS, invalid_input
from ..state.commands import Command
from . import documents
from .declaration import Document, Handler, operation
from .node_interface import ApiNode
from .pages import PAGE_QUERY, ListSource, PageFormat, build_list_reply, is_short, parse_limit
from .query import CONSISTENCY, Consistency, Query, integer
from .route import Retry, Route
from .schemas import Json
from .wire import ApiCall, ApiReply, build_write_reply

_SYSTEM_FIELDS: Final = ("kind", "name", "meta")
# Reading a lock or a node also asks the leader, and reading a task evaluates its schedule.
_SLOW_KINDS: Final = ("lock", "node", "task")
_PEEK_PARAMETERS: Final = frozenset({"prefix", "limit", "after", "consistency"})
_SERVICE_GETTERS: Final = {name: attrgetter(".".join(kind.path)) for name, kind in KINDS.items()}
_Version = Annotated[int | None, integer("the number of an earlier version", 10**12)]
_Prefix = Annotated[str, Query("the start of the names, which is required and must not be empty")]
_Digest = Annotated[str | None, Query("delete only if the names still have this digest")]
_CONTAINS: Final = Query("only names that contain this text, in upper or lower case")
BEFORE: Final = Query("return the last items before this name instead of the first items")


def build_collection_path(kind: str) -> str:
    return "/v1/" + "/".join(KINDS[kind].path)


def get_service(node: ApiNode, kind: str) -> Any:
    return _SERVICE_GETTERS[kind](node)


def declare_read_routes(
    kind: str, document: Any, filters: Mapping[str, Query] | None = None
) -> list[Route]:
    """Declare the operations that list the resources of a kind and read one of them."""
    filters = {"before": BEFORE, "consistency": CONSISTENCY} if filters is None else filters
    path = build_collection_path(kind)
    list_id = f"list_{KINDS[kind].collection}"

    @operation(
        f"GET {path}",
        permission=f"list on {KINDS[kind].resource}",
        id=list_id,
        query={**PAGE_QUERY, **filters, "contains": _CONTAINS},
        returns=PageJson[document],
        is_streamable=True,
    )
    def list_resources(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
        """List one page of the resources that the caller may see, ordered by name.

        `total` is the overall count. It is absent if counting would require reading every row.
        """
        service: ReadOnlyResource[Any] = get_service(node, kind)
        prefix = call.query.get("prefix", "")
        selector = call.selector
        contains = call.query.get("contains", "")
        predicate = _build_row_filter(call)

        def select_rows(after: str | None, before: str | None) -> Iterator[StoredRow]:
            return service._select(
                prefix, selector, predicate, call.consistency, actor, after, before, contains
            )

        def count_rows() -> int | None:
            is_filtered = selector or predicate or contains or not actor.sees_all(service._right)
            if is_filtered or not service._keyed_by_name:
                return None
            return node.view(consistency="stale").count(service._table, service._prefix + prefix)

        page_format = _choose_format(kind, service, call)
        source = ListSource(page_format, service._right, select_rows, count_rows)
        return build_list_reply(source, call)

    @_declare_get_route(kind, document)
    def get_resource(node: ApiNode, actor: Actor, name: str, consistency: Consistency) -> ApiReply:
        """Return the resource with this name."""
        return _build_resource_reply(
            get_service(node, kind).get(name, consistency=consistency, actor=actor)
        )

    peek = None if kind in _SLOW_KINDS else partial(_peek_list, kind)
    return [replace(list_resources, peek=peek), get_resource]


def _peek_list(kind: str, node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply | None:
    """Answer a list of a few small rows without blocking, and return None for any other."""
    if not _PEEK_PARAMETERS.issuperset(call.query):
        return None
    service: ReadOnlyResource[Any] = get_service(node, kind)
    limit = parse_limit(call)
    peeked = service._peek(call.query.get("prefix", ""), call.query.get("after"), limit, actor)
    if peeked is None or not is_short(peeked[0]):
        return None
    rows, total = peeked
    page_format = _choose_format(kind, service, call)
    page = page_format.encode_page(rows, limit, total if actor.sees_all(service._right) else None)
    return ApiReply(page, stale=call.is_stale, content_type=page_format.content_type)


def _choose_format(kind: str, service: ReadOnlyResource[Any], call: ApiCall) -> PageFormat:
    def decode(rows: Iterable[StoredRow]) -> Iterable[Any]:
        values = (service._build_value(name, unpack(row)) for name, row in rows)
        is_slow = kind in _SLOW_KINDS
        return service._add_unstored_fields([*values], call.consistency) if is_slow else values

    # The rows of other kinds are small, or have fields that must not leave the node.
    is_stored = call.takes_stored_rows and service._value in ENCODED_FIELDS
    return PageFormat(kind, None if is_stored else decode)


def _declare_get_route(kind: str, document: Any) -> Callable[[Handler], Route]:
    return operation(
        f"GET {build_collection_path(kind)}/{{name:.+}}",
        permission=f"read on {KINDS[kind].resource}",
        id=f"get_{kind}",
        returns=document,
        is_point_read=kind not in _SLOW_KINDS,
    )


def must_search_allocations(route: Route, actor: Actor, names: Mapping[str, str]) -> bool:
    """Return whether an agent reads a secret for its jobs, which waits for the Raft thread."""
    return (
        route.id == "get_secret"
        and not actor.may("read", "secret", names["name"])
        and actor.may_some("run", "node")
    )


def _build_row_filter(call: ApiCall) -> Callable[[Fields], bool] | None:
    """Return a predicate for the query's filters other than name and labels, or None."""
    predicates: list[Callable[[Fields], bool]] = []
    if call.parse_flag("lacks_copies"):
        predicates.append(is_missing_replicas)
    if (since := call.query.get("changed_since")) is not None:
        since_ms = documents.parse_time_ms("changed_since", since)
        predicates.append(lambda fields: fields["modified_ms"] >= since_ms)
    return (lambda fields: all(matches(fields) for matches in predicates)) if predicates else None


def _build_resource_reply(resource: documents.JsonConvertible) -> ApiReply:
    """Return a reply with the resource's document and its revision as the ETag.

    There is no ETag if the document includes a job's status or a node's state. These change without
    a new revision, so a conditional request would wrongly report no change.
    """
    document = documents.serialize_resource(resource)
    meta = document["meta"]
    body = documents.encode_document(document)
    has_etag = meta.keys().isdisjoint(("state", "status"))
    return ApiReply(body, revision=meta["revision"] if has_etag else None)


def declare_delete_route(kind: str, *, is_nonblocking: bool) -> Route:
    """Return the route that deletes a resource of the given kind.

    Set `is_nonblocking` only if the deletion is a single Raft command, which the server can then
    propose from its event loop.
    """

    @operation(
        f"DELETE {build_collection_path(kind)}/{{name:.+}}",
        permission=f"delete on {KINDS[kind].resource}",
        id=f"delete_{kind}",
        retry=Retry.WITH_KEY,
        is_nonblocking=is_nonblocking,
        is_batchable=is_nonblocking,
    )
    def delete_resource(
        node: ApiNode, actor: Actor, name: str, expect: int | None, request_id: bytes | None
    ) -> ApiReply | Command:
        """Delete the resource with this name."""
        service: Resource[Any] = get_service(node, kind)
        if is_nonblocking:
            return service.delete_command(name, expect=expect)
        written = service.delete(name, expect=expect, request_id=request_id, actor=actor)
        return build_write_reply(written)

    return delete_resource


def declare_prefix_routes(kind: str) -> list[Route]:
    """Return the routes that preview and perform a deletion by prefix."""
    path = f"/v1/{kind}-prefix"
    permission = f"delete on {KINDS[kind].resource}"

    @operation(f"GET {path}", permission=f"list and {permission}", id=f"preview_{kind}_prefix")
    def preview_deletion(node: ApiNode, actor: Actor, prefix: _Prefix = "") -> DeletionPreviewJson:
        """Count the resources that a deletion by prefix would delete, or fail as it would."""
        count, digest = get_service(node, kind)._preview_deletion(prefix, actor)
        return {"count": count, "digest": digest.hex()}

    @operation(
        f"DELETE {path}", permission=permission, id=f"delete_{kind}_prefix", retry=Retry.WITH_KEY
    )
    def delete_prefix(
        node: ApiNode,
        actor: Actor,
        request_id: bytes | None,
        prefix: _Prefix = "",
        digest: _Digest = None,
    ) -> DeletedJson:
        """Delete every resource whose name starts with a prefix, at one revision, or none."""
        try:
            expected = None if digest is None else bytes.fromhex(digest)
        except ValueError:
            raise invalid_input(f"the digest is not one that GET {path} returns") from None
        deleted = get_service(node, kind)._delete_prefix(prefix, expected, request_id, actor)
        return {"revision": deleted.revision, "count": deleted.count}

    return [preview_deletion, delete_prefix]


def declare_version_routes(kind: str, document: Any) -> list[Route]:
    """Return the routes to get, list and revert the versions of a kind of resource.

    The first route, which gets one version, is used instead of the kind's ordinary GET route.
    """

    @_declare_get_route(kind, document)
    def get_version(
        node: ApiNode, actor: Actor, name: str, version: _Version, consistency: Consistency
    ) -> ApiReply:
        """Return the current or an earlier version of the resource with this name."""
        service = get_service(node, kind)
        return _build_resource_reply(
            service.get(name, version=version, consistency=consistency, actor=actor)
        )

    @operation(
        f"GET /v1/{kind}-history/{{name:.+}}",
        permission=f"read on {KINDS[kind].resource}",
        id=f"get_{kind}_history",
        returns=PageJson[document],
    )
    def list_versions(node: ApiNode, actor: Actor, name: str, consistency: Consistency) -> Json:
        """List the retained versions of the resource, newest first.

        `meta.changes` has the old and new value of each field that differs from the previous
        version. `meta.by` names the author if the audit log still has the record and the caller may
        read it.
        """
        versions = get_service(node, kind).history(name, consistency=consistency, actor=actor)
        items = [documents.make_json_encodable(documents.serialize_resource(v)) for v in versions]
        authors = node.audit.authors([version.revision for version in versions], actor=actor)
        for item, previous in zip_longest(items, items[1:]):
            meta = item["meta"]
            if (by := authors.get(meta["revision"])) is not None:
                meta["by"] = by
            if previous is not None:
                meta["changes"] = diff_fields(
                    _select_user_fields(previous), _select_user_fields(item)
                )
        return {"kind": kind, "items": items, "next": None}

    revert = f"POST /v1/{kind}-revert/{{name:.+}}"

    @operation(
        revert,
        permission=f"write on {KINDS[kind].resource}",
        id=f"revert_{kind}",
        retry=Retry.WITH_KEY,
        body=Document("revert", "Revert"),
    )
    def revert_resource(
        node: ApiNode,
        actor: Actor,
        name: str,
        expect: int | None,
        request_id: bytes | None,
        *,
        version: int | None = None,
    ) -> ApiReply:
        """Revert the resource by writing an earlier version as a new version."""
        service = get_service(node, kind)
        return build_write_reply(
            service.revert(name, to=version, expect=expect, request_id=request_id, actor=actor)
        )

    return [get_version, list_versions, revert_resource]


def _select_user_fields(document: Mapping[str, Any]) -> dict[str, Any]:
    return {key: value for key, value in document.items() if key not in _SYSTEM_FIELDS}
