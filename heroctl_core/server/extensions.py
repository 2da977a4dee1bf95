"""Routes for the extension tables that an embedding service registers.

Binary values are base64-encoded in JSON. catalogue/extensions/tables.py checks the permissions.
"""

from __future__ import annotations

import base64
from typing import Final

from ..base.text import from_base64
from ..catalogue.access_control.authorization import Actor
from ..catalogue.extensions.tables import ExtensionTable
from ..catalogue.values import invalid_input
from ..errors import CommandRejected, NotApplied, UsageError
from ..responses.common import Base64, PageJson
from ..responses.resources import CallResultJson, ExtensionRowJson
from ..values.rows import ExtensionRow
from .declaration import operation
from .node_interface import ApiNode
from .pages import PAGE_QUERY, ListSource, build_list_reply, encode_page
from .query import CONSISTENCY, Query
from .route import Retry
from .wire import ApiCall, ApiReply

_KEY: Final = Query("the key of a single row to return")


@operation(
    "GET /v1/extensions/{name}",
    permission="list on extension",
    query={"key": _KEY, **PAGE_QUERY, "consistency": CONSISTENCY},
    returns=PageJson[ExtensionRowJson],
    is_streamable=True,
)
def list_extension_rows(node: ApiNode, actor: Actor, name: str, call: ApiCall) -> ApiReply:
    """List one page of an extension table's rows by key, or only the row with `key`."""
    table = _get_permitted_table(node, actor, name, "list", "read")
    query = call.query
    if "key" in query:
        if query.keys() & {"prefix", "limit", "after"}:
            raise UsageError(
                "key selects a single row and cannot be combined with prefix, limit or after"
            )
        row = table.get(query["key"], consistency=call.consistency, actor=actor)
        items = [] if row is None else [ExtensionRow(table._table, query["key"], row)]
        return ApiReply(encode_page(table._table, items, 2))

    def read_rows(after: str | None, _: str | None, limit: int) -> list[ExtensionRow]:
        prefix = query.get("prefix", "")
        consistency = call.consistency
        return table.list(prefix, limit=limit, after=after, consistency=consistency, actor=actor)

    return build_list_reply(ListSource(table._table, table._right, read_rows), call)


@operation(
    "POST /v1/extensions/{name}",
    permission="write on extension",
    retry=Retry.WITH_KEY,
    body="call",
    returns=CallResultJson,
)
def call_extension(
    node: ApiNode, actor: Actor, name: str, call: ApiCall, *, payload: Base64
) -> ApiReply:
    """Pass a payload to the extension, replicate its changes and return its result."""
    try:
        data = from_base64(payload)
    except ValueError as error:
        raise invalid_input("call: payload is not base64") from error
    table = _get_permitted_table(node, actor, name, "write")
    called = table.call(data, request_id=call.request_id, actor=actor)
    document: CallResultJson = {"revision": called.revision}
    if called._is_evicted:
        document["is_result_evicted"] = True
    elif called.result is not None:
        document["result"] = base64.b64encode(called.result).decode()
    return ApiReply(document, revision=called.revision)


def _get_permitted_table(node: ApiNode, actor: Actor, name: str, *actions: str) -> ExtensionTable:
    """Return the table named in the path if the actor may perform one of `actions` on it.

    Permissions are checked first, so that other callers cannot learn which tables exist. If
    only other members have the extension, NotApplied makes a client try another node.
    """
    if not any(actor.may(action, "extension", name) for action in actions):
        raise actor.build_denial(f"{actions[0]} extension {name}")
    if name in node.extensions:
        return node.extensions[name]
    message = f"this node has no extension {name}"
    if members := [m for extension, m in node.status().raft._extensions if extension == name]:
        raise NotApplied(message, hint=f"send the request to node {' or '.join(sorted(members))}")
    raise CommandRejected(
        "not_found",
        message,
        hint="send the request to a node embedded in the service that registers the extension",
    )
