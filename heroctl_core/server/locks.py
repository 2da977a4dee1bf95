"""The routes of locks: for people, and for holders that are no node. Rights are checked by
catalogue/locks.py."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Any, Final

from .. import limits
from ..catalogue.access_control.authorization import Actor
from ..catalogue.values import check_name
from ..errors import NoLeader
from ..raft.interface import READ_TIMEOUT_S, Waiter
from ..state.commands import Command
from ..state.lock_commands import DropLocks
from ..state.names import has_hidden
from . import documents, resources, schemas
from .node_interface import Node
from .route import Route
from .wire import Call, Reply

_ID: Final = re.compile(r"[0-9a-f]{32}")
_GRACE_S: Final = 1.0
_WAITED_MS_MAX: Final = 10**12  # thirty years


def take(node: Node, _: Actor, call: Call) -> Command:
    """Takes a lock, whose fence is the revision. The holder has to renew it."""
    body = documents.fields(call, "lock", "lease holder ttl_s note")
    lease = _id("lease", documents.required(body, "lock", "lease"))
    holder, ttl_s = (documents.required(body, "lock", field) for field in ("holder", "ttl_s"))
    note = body.get("note") or ""
    return node.leases.take_command(call.names["name"], lease, holder, ttl_s, note)


def renew(node: Node, actor: Actor, call: Call) -> Reply:
    """Says which leases live and who waits for a lock; tells which of them go on for their ttl,
    counted from when this was sent, and whose turn it is to take."""
    body = documents.fields(call, "renewal", "leases waiting")
    leases = body.get("leases") or {}
    held = {_id("leases", lease): name for lease, name in leases.items()}
    asked = node.leases.renew(held, list(_waiters(body.get("waiting") or [])), actor=actor)
    try:
        renewal = asked.result(READ_TIMEOUT_S + _GRACE_S)
    except TimeoutError as error:
        raise NoLeader("no leader answered the renewal") from error
    told = {"alive": renewal.alive, "may_try": renewal.may_try}
    return Reply({field: sorted(map(bytes.hex, found)) for field, found in told.items()})


def _waiters(given: list[Any]) -> Iterator[Waiter]:
    for each in given:
        match each:
            # The engine sends this to the leader as it is: what cannot be sent would end it.
            case {
                "waiter": waiter,
                "lock": str(lock),
                "holder": str(holder),
                "waited_ms": int(ms),
            } if 0 <= ms <= _WAITED_MS_MAX:
                if has_hidden(holder) or len(holder.encode()) > limits.NAME_BYTES:
                    raise documents.invalid("renewal: holder is too long, or has hidden characters")
                yield Waiter(_id("waiter", waiter), check_name("lock", lock), holder, ms)
            case _:
                raise documents.invalid("renewal: who waits has waiter, lock, holder and waited_ms")


def release(node: Node, _: Actor, call: Call) -> Command:
    """Gives a lock back that is held by that lease."""
    return DropLocks([[call.names["name"], _id("lease", call.query.get("lease"))]])


def drop(node: Node, _: Actor, call: Call) -> Command:
    """Takes a lock from its holder: it is free after its ttl, or with now=1 at once."""
    return node.locks.drop_command(call.names["name"], now=call.flag("now"))


def _id(field: str, text: Any) -> bytes:
    if not isinstance(text, str) or not _ID.fullmatch(text):
        raise documents.invalid(f"{field}: {str(text)[:40]!r} is not 32 hex digits")
    return bytes.fromhex(text)


_LOCK: Final = schemas.titled(
    "Lock",
    schemas.answer(
        kind=schemas.one_of("lock"),
        name=schemas.NAME,
        holder=schemas.TEXT,
        note=schemas.TEXT,
        is_broken=schemas.FLAG,
        waiting=schemas.listed(schemas.TEXT),
        meta=schemas.META,
    ),
)
_HEX: Final = {"type": "string", "pattern": _ID.pattern}
_HEXES: Final = schemas.listed(_HEX)
_WAITER: Final = schemas.body(
    "waiter lock holder waited_ms",
    waiter=_HEX,
    lock=schemas.NAME,
    holder=schemas.TEXT,
    waited_ms=schemas.COUNT,
)
_NAMED: Final = "/v1/locks/{name:.+}"

ROUTES: Final = (
    Route(
        "GET",
        "/v1/locks",
        resources.lists("lock", lambda node: node.locks),
        query="prefix limit after before consistency",
        answer=schemas.page(_LOCK),
    ),
    Route(
        "GET",
        _NAMED,
        resources.gets(lambda node: node.locks),
        query="consistency",
        answer=_LOCK,
    ),
    Route(
        "PUT",
        _NAMED,
        take,
        is_quick=True,
        is_once=True,
        body=schemas.body(
            "lease holder ttl_s",
            lease=_HEX,
            holder=schemas.TEXT,
            ttl_s={"type": "number"},
            note=schemas.optional(schemas.TEXT),
        ),
        answer=schemas.WRITTEN,
    ),
    Route("DELETE", _NAMED, drop, is_quick=True, is_once=True, query="now", answer=schemas.WRITTEN),
    Route(
        "POST",
        "/v1/lock-renewals",
        renew,
        body=schemas.body(
            leases=schemas.optional({"type": "object", "additionalProperties": schemas.NAME}),
            waiting=schemas.optional(schemas.listed(_WAITER)),
        ),
        answer=schemas.answer(alive=_HEXES, may_try=_HEXES),
    ),
    Route(
        "DELETE",
        "/v1/lock-leases/{name:.+}",
        release,
        is_quick=True,
        is_once=True,
        query="lease",
        answer=schemas.WRITTEN,
    ),
)
