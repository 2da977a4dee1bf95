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
from .node_interface import Node
from .route import Route
from .wire import Call, Reply


def rows(node: Node, actor: Actor, call: Call) -> Reply:
    """List one page of an extension table's rows by key, or only the row with `key`."""
    table, query = _get_permitted_table(node, actor, call, "list", "read"), call.query
    if "key" in query:
        if query.keys() & {"prefix", "limit", "after"}:
            raise UsageError(
                "key selects a single row and cannot be combined with prefix, limit or after"
            )
        row = table.get(query["key"], consistency=call.consistency, actor=actor)
        items = [] if row is None else [ExtensionRow(table.table, query["key"], row)]
        return Reply(resources.page(table.table, items, 2), stale=call.is_stale)
    limit = call.number("limit", maximum=resources.PAGE_ITEMS) or resources.PAGE_ITEMS
    items = table.list(
        query.get("prefix", ""),
        limit=limit,
        after=query.get("after"),
        consistency=call.consistency,
        actor=actor,
    )
    return Reply(resources.page(table.table, items, limit), stale=call.is_stale)


def call_extension(node: Node, actor: Actor, call: Call) -> Reply:
    """Replicate a payload and have the extension apply it on every node."""
    body = documents.fields(call, "call", "payload")
    try:
        payload = from_base64(documents.required(body, "call", "payload"))
    except (AttributeError, ValueError) as error:
        raise documents.invalid("call: payload is not base64") from error
    written = _get_permitted_table(node, actor, call, "write").call(
        payload, request_id=call.request_id, actor=actor
    )
    return Reply(written.to_json(), revision=written.revision)


def _get_permitted_table(node: Node, actor: Actor, call: Call, *actions: str) -> ExtensionTable:
    """Return the table named in the path if the actor may perform one of `actions` on it.

    Permissions are checked first, so that other callers cannot learn which tables exist.
    """
    name = call.names["name"]
    if not any(actor.may(action, "extension", name) for action in actions):
        raise actor.denied(f"{actions[0]} extension {name}")
    if name not in node.extensions:
        raise CommandRejected(
            "not_found",
            f"this node has no extension {name}",
            hint="send the request to a node embedded in the service that registers the extension",
        )
    return node.extensions[name]


_BYTES: Final = {**schemas.TEXT, "contentEncoding": "base64"}
_ROW: Final = schemas.titled(
    "ExtensionRow", schemas.answer(kind=schemas.TEXT, name=schemas.NAME, row=_BYTES)
)

ROUTES: Final = (
    Route(
        "GET",
        "/v1/extensions/{name}",
        rows,
        query="key prefix limit after consistency",
        answer=schemas.page(_ROW),
    ),
    Route(
        "POST",
        "/v1/extensions/{name}",
        call_extension,
        is_once=True,
        body=schemas.body("payload", payload=_BYTES),
        answer=schemas.WRITTEN,
    ),
)
