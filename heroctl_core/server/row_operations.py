"""The operations on the kind `ext-NAME` in the routes of operations.py.

The row of an extension has no revision, so a digest of its content takes that place.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, Final

from ..errors import CommandRejected, NotApplied
from ..raft.interface import RaftStatus, list_members_with_older_schema
from ..responses.common import Base64
from ..services.access_control.authorization import Actor
from ..services.values import invalid_input
from ..state.commands import Command, RestoreRow
from ..state.effects import digest_row
from ..state.extensions import PREFIX
from ..state.view import Row, View
from ..values.rows import ExtensionRow
from . import documents
from .extensions import decode_bytes, get_callable_table
from .node_interface import ApiNode
from .query import Consistency
from .schemas import Schema, any_of, choice, closed
from .validation import compile_schema
from .wire import ApiCall

_DIGEST: Final = "[0-9a-f]{32}"
KIND: Final = Schema(str, pattern=f"^{PREFIX}[a-z0-9][a-z0-9-]*$", description="ext-NAME")
_EXPECT: Final = any_of(Schema(str, pattern=f"^{_DIGEST}$"), Schema(int, enum=[0]), type(None))
CALL: Final = closed(
    {"action": choice("call"), "kind": KIND, "payload": Base64}, title="CallOperation"
)
PUT: Final = closed(
    {
        "action": choice("put"),
        "kind": KIND,
        "name": Schema(str, description="the key of the row"),
        "row": Base64,
        "version": Schema(int, minimum=1, description="the extension's version that wrote the row"),
        "expect?": _EXPECT,
        "meta?": Any,
    },
    title="RowOperation",
)
_VALIDATORS: Final = {"call": compile_schema(CALL.json), "put": compile_schema(PUT.json)}


def read_row(
    node: ApiNode, actor: Actor, kind: str, key: str, consistency: Consistency
) -> dict[str, Any]:
    """Return the document of a row, or raise NotFound."""
    rows = node._get_rows(kind.removeprefix(PREFIX))
    row = rows.get(key, consistency=consistency, actor=actor)
    if row is None or (digest := digest_row(row)) is None:
        raise CommandRejected("not_found", f"{kind} {key} does not exist")
    return {**ExtensionRow(kind, key, row).to_json(), "meta": {"digest": digest.hex()}}


def build_part(node: ApiNode, actor: Actor, action: str, kind: str, call: ApiCall) -> Command:
    """Build the part of a transaction that calls an extension, or restores one of its rows."""
    if (validator := _VALIDATORS.get(action)) is None:
        raise invalid_input(f"{kind} supports only the actions call and put")
    validator.check(call.body)
    name = kind.removeprefix(PREFIX)
    if action == "call":
        documents.validate_fields(call, kind, key="payload")
        if call.expect is not None:
            raise invalid_input("a call cannot have expect; let `apply` check the rows")
        payload = decode_bytes("payload", call.body["payload"])
        return get_callable_table(node, actor, name).call_command(payload)
    body = documents.validate_fields(call, kind, ("row", "version"))
    row = decode_bytes("row", documents.require_field(body, kind, "row"))
    version = documents.require_field(body, kind, "version")
    actor.check("write", "extension", name)  # The next refusal would describe the table.
    return node._get_rows(name)._build_restore(
        version, body["name"], row, _parse_digest(call.expect)
    )


def _parse_digest(expect: object) -> bytes | None:
    if expect is None:
        return None
    if type(expect) is int and expect == 0:
        return b""
    if type(expect) is not str or not re.fullmatch(_DIGEST, expect):
        raise invalid_input("expect must be 0, or the digest that /v1/read gives for the row")
    return bytes.fromhex(expect)


def require_upgraded_members(status: RaftStatus) -> None:
    """Raise NotApplied if a member cannot restore rows. A dry run has no engine that would."""
    if older := list_members_with_older_schema(status, RestoreRow.since_schema):
        raise NotApplied(
            f"rows cannot be restored while node {min(older)} may run the previous release",
            hint=f"upgrade and start node {min(older)}, or remove it from the cluster",
        )


def select_rows(view: View, names: Iterable[tuple[str, object]]) -> Iterator[Row]:
    """Yield the rows that a dry run needs in order to restore these (kind, key) pairs.

    Each table that has rows keeps one, because an empty table accepts any version.
    """
    keys_by_kind: dict[str, set[str]] = {}
    for kind, key in names:
        if kind in view.tables and type(key) is str:
            keys_by_kind.setdefault(kind, set()).add(key)
    for kind, keys in keys_by_kind.items():
        for key in keys.union(dict(islice(view.items(kind), 1))):
            if (row := view.get(kind, key)) is not None:
                yield kind, key, row
