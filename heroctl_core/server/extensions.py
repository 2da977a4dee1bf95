"""Routes for the extension tables that an embedding service registers.

Binary values are base64-encoded in JSON. services/extensions/ checks the permissions.
"""

from __future__ import annotations

import base64
from collections.abc import Iterator
from functools import partial
from itertools import starmap
from typing import Final

from ..base.text import from_base64
from ..errors import CommandRejected, NotApplied, UsageError
from ..responses.common import Base64, ItemsJson, PageJson
from ..responses.resources import CallResultJson, ExtensionJson, ExtensionRowJson
from ..services.access_control.authorization import Actor
from ..services.extensions.stored_rows import StoredRows
from ..services.extensions.tables import ExtensionTable
from ..services.reads import StoredRow, check_list_permission
from ..services.values import invalid_input
from ..state.extensions import PREFIX, is_application_table
from .declaration import operation
from .node_interface import ApiNode
from .pages import PAGE_QUERY, ListSource, PageFormat, build_list_reply
from .query import CONSISTENCY, Consistency, Query
from .route import Retry
from .wire import ApiCall, ApiReply

_KEY: Final = Query("the key of a single row to return")


@operation("GET /v1/extensions", permission="list on extension")
def list_extensions(
    node: ApiNode, actor: Actor, consistency: Consistency
) -> ItemsJson[ExtensionJson]:
    """List the extensions that have rows, or that a member has registered."""
    check_list_permission(actor, "extension")
    tables = {
        kind.removeprefix(PREFIX): table
        for kind, table in node._state_reader.view(consistency).tables.items()
        if is_application_table(kind) and table.count
    }
    registered = sorted(node.status().raft._extensions)
    return {
        "items": [
            {
                "name": name,
                "rows": tables[name].count if name in tables else 0,
                "version": tables[name].version if name in tables else 0,
                "members": [member for extension, member in registered if extension == name],
            }
            for name in sorted({*tables, *dict(registered)})
            if actor.may_see("extension", name)
        ]
    }


@operation(
    "GET /v1/extensions/{name}",
    permission="list on extension",
    query={"key": _KEY, **PAGE_QUERY, "consistency": CONSISTENCY},
    returns=PageJson[ExtensionRowJson],
    is_streamable=True,
)
def list_extension_rows(node: ApiNode, actor: Actor, name: str, call: ApiCall) -> ApiReply:
    """List one page of an extension table's rows by key, or only the row with `key`."""
    table = _get_readable_rows(node, actor, name, call.consistency)
    query = call.query
    page_format = PageFormat(table._table, partial(starmap, table._decode_row))
    if "key" in query:
        if query.keys() & {"prefix", "limit", "after"}:
            raise UsageError(
                "key selects a single row and cannot be combined with prefix, limit or after"
            )
        row = table.get(query["key"], consistency=call.consistency, actor=actor)
        return ApiReply(page_format.encode_page([] if row is None else [(query["key"], row)], 2))

    def select_rows(after: str | None, _: str | None) -> Iterator[StoredRow]:
        return table._select(query.get("prefix", ""), call.consistency, actor, after)

    return build_list_reply(ListSource(page_format, table._right, select_rows), call)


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
    data = decode_bytes("call: payload", payload)
    table = get_callable_table(node, actor, name)
    called = table.call(data, request_id=call.request_id, actor=actor)
    document: CallResultJson = {"revision": called.revision}
    if called._is_evicted:
        document["is_result_evicted"] = True
    elif called.result is not None:
        document["result"] = base64.b64encode(called.result).decode()
    return ApiReply(document, revision=called.revision)


def decode_bytes(field: str, text: str) -> bytes:
    """Decode a field in base64, or raise Invalid."""
    try:
        return from_base64(text)
    except ValueError as error:
        raise invalid_input(f"{field} is not base64") from error


def get_callable_table(node: ApiNode, actor: Actor, name: str) -> ExtensionTable:
    """Return the table of an extension that the actor may call, and that this node can run.

    Permissions are checked first, so that other callers cannot learn which tables exist. If
    only other members have the extension, NotApplied makes a client try another node.
    """
    actor.check("write", "extension", name)
    if name in node.extensions:
        return node.extensions[name]
    message = f"this node has no extension {name}"
    if members := _list_members_with_code(node, name):
        raise NotApplied(message, hint=f"send the request to node {' or '.join(members)}")
    raise CommandRejected(
        "not_found",
        message,
        hint="send the request to a node embedded in the service that registers the extension",
    )


def _get_readable_rows(
    node: ApiNode, actor: Actor, name: str, consistency: Consistency
) -> StoredRows:
    """Return the rows of an extension. A mistyped name must not look like an empty table."""
    if not any(actor.may(action, "extension", name) for action in ("list", "read")):
        raise actor.build_denial(f"list extension {name}")
    if name not in node.extensions and not _list_members_with_code(node, name):
        node._state_reader.wait_for_barrier(consistency)
        if not (is_application_table(PREFIX + name) and node._state_reader.count(PREFIX + name)):
            raise CommandRejected(
                "not_found",
                f"extension {name} has no rows, and no member has registered it",
                hint="list the extensions: heroctl extension list",
            )
    return node._get_rows(name)


def _list_members_with_code(node: ApiNode, name: str) -> list[str]:
    return sorted(m for extension, m in node.status().raft._extensions if extension == name)
