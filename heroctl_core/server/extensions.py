"""Routes for the extension tables that an embedding service registers.

Binary values are base64-encoded in JSON. catalogue/extensions.py checks the permissions.
"""

from __future__ import annotations

from typing import Final

from ..base.text import from_base64
from ..catalogue.access_control.authorization import Actor
from ..catalogue.extensions import ExtensionTable
from ..errors import CommandRejected, UsageError
from ..values.rows import ExtensionRow
from . import documents, resources, schemas
from .node_interface import ApiNode
from .route import Route
from .wire import ApiCall, ApiReply


def list_extension_rows(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """List one page of an extension table's rows by key, or only the row with `key`."""
    table, query = _get_permitted_table(node, actor, call, "list", "read"), call.query
    if "key" in query:
        if query.keys() & {"prefix", "limit", "after"}:
            raise UsageError(
                "key selects a single row and cannot be combined with prefix, limit or after"
            )
        row = table.get(query["key"], consistency=call.consistency, actor=actor)
        items = [] if row is None else [ExtensionRow(table.table, query["key"], row)]
        return ApiReply(resources.encode_page(table.table, items, 2), stale=call.is_stale)
    limit = call.parse_integer("limit", maximum=resources.PAGE_ITEMS) or resources.PAGE_ITEMS
    items = table.list(
        query.get("prefix", ""),
        limit=limit,
        after=query.get("after"),
        consistency=call.consistency,
        actor=actor,
    )
    return ApiReply(resources.encode_page(table.table, items, limit), stale=call.is_stale)


def call_extension(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Replicate a payload and have the extension apply it on every node."""
    body = documents.validate_fields(call, "call", "payload")
    try:
        payload = from_base64(documents.require_field(body, "call", "payload"))
    except (AttributeError, ValueError) as error:
        raise documents.make_invalid_error("call: payload is not base64") from error
    written = _get_permitted_table(node, actor, call, "write").call(
        payload, request_id=call.request_id, actor=actor
    )
    return ApiReply(written.to_json(), revision=written.revision)


def _get_permitted_table(
    node: ApiNode, actor: Actor, call: ApiCall, *actions: str
) -> ExtensionTable:
    """Return the table named in the path if the actor may perform one of `actions` on it.

    Permissions are checked first, so that other callers cannot learn which tables exist.
    """
    name = call.names["name"]
    if not any(actor.may(action, "extension", name) for action in actions):
        raise actor.build_denial(f"{actions[0]} extension {name}")
    if name not in node.extensions:
        raise CommandRejected(
            "not_found",
            f"this node has no extension {name}",
            hint="send the request to a node embedded in the service that registers the extension",
        )
    return node.extensions[name]


_BYTES: Final = {**schemas.TEXT, "contentEncoding": "base64"}
_ROW: Final = schemas.add_title(
    "ExtensionRow", schemas.make_response(kind=schemas.TEXT, name=schemas.NAME, row=_BYTES)
)

ROUTES: Final = (
    Route(
        "GET",
        "/v1/extensions/{name}",
        list_extension_rows,
        query="key prefix limit after consistency",
        response=schemas.make_page_response(_ROW),
    ),
    Route(
        "POST",
        "/v1/extensions/{name}",
        call_extension,
        is_idempotent=True,
        body=schemas.make_request_body("payload", payload=_BYTES),
        response=schemas.WRITTEN,
    ),
)
