"""The routes of the tables that an embedding service brings. Their bytes are base64 in JSON; rights
are checked by catalogue/extensions.py."""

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
    """One page of a table's rows, by key; with `key` that row alone, or none."""
    table, asked = _table(node, actor, call, "list", "read"), call.query
    if "key" in asked:
        if asked.keys() & {"prefix", "limit", "after"}:
            raise UsageError("key names one row: nothing else narrows it")
        row = table.get(asked["key"], consistency=call.consistency, actor=actor)
        found = [] if row is None else [ExtensionRow(table.table, asked["key"], row)]
        return Reply(resources.page(table.table, found, 2), stale=call.is_stale)
    limit = call.number("limit", most=resources.PAGE_ITEMS) or resources.PAGE_ITEMS
    found = table.list(
        asked.get("prefix", ""),
        limit=limit,
        after=asked.get("after"),
        consistency=call.consistency,
        actor=actor,
    )
    return Reply(resources.page(table.table, found, limit), stale=call.is_stale)


def call_extension(node: Node, actor: Actor, call: Call) -> Reply:
    """Has the extension apply a payload, on every node alike."""
    body = documents.fields(call, "call", "payload")
    try:
        payload = from_base64(documents.required(body, "call", "payload"))
    except (AttributeError, ValueError) as error:
        raise documents.invalid("call: payload is not base64") from error
    written = _table(node, actor, call, "write").call(
        payload, request_id=call.request_id, actor=actor
    )
    return Reply(written.to_json(), revision=written.revision)


def _table(node: Node, actor: Actor, call: Call, *actions: str) -> ExtensionTable:
    """The table in the path, for who may do one of these with it: nobody else learns what there
    is."""
    name = call.names["name"]
    if not any(actor.may(action, "extension", name) for action in actions):
        raise actor.denied(f"{actions[0]} extension {name}")
    if name not in node.extensions:
        raise CommandRejected(
            "not_found",
            f"this node has no extension {name}",
            hint="the service that carries the node brings it; ask a node of that service",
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
