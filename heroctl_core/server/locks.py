"""Routes for distributed locks, used by operators and by lock holders that are not nodes.

catalogue/locks.py checks the permissions.
"""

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
from ..state.names import has_hidden_characters
from . import documents, resources, schemas
from .node_interface import ApiNode
from .route import Route
from .wire import ApiCall, ApiReply

_ID_PATTERN: Final = re.compile(r"[0-9a-f]{32}")
_GRACE_S: Final = 1.0
_WAITED_MS_MAX: Final = 10**12  # About thirty years.


def acquire_lock(node: ApiNode, _: Actor, call: ApiCall) -> Command:
    """Acquire a lock, which the holder must then renew. The revision is its fencing token."""
    body = documents.validate_fields(call, "lock", "lease holder ttl_s note")
    lease = _parse_hex_id("lease", documents.require_field(body, "lock", "lease"))
    holder, ttl_s = (documents.require_field(body, "lock", field) for field in ("holder", "ttl_s"))
    note = body.get("note") or ""
    return node.leases.take_command(call.names["name"], lease, holder, ttl_s, note)


def renew_leases(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Renew leases and register the clients that are waiting for locks.

    The response lists the leases that remain valid for their TTL, counted from when the request was
    sent, and the waiters that may now try to acquire their lock.
    """
    body = documents.validate_fields(call, "renewal", "leases waiting")
    leases = body.get("leases") or {}
    held = {_parse_hex_id("leases", lease): name for lease, name in leases.items()}
    future = node.leases.renew(held, list(_parse_waiters(body.get("waiting") or [])), actor=actor)
    try:
        renewal = future.result(READ_TIMEOUT_S + _GRACE_S)
    except TimeoutError as error:
        raise NoLeader("no leader answered the renewal") from error
    ids_by_field = {"alive": renewal.alive, "may_try": renewal.may_try}
    return ApiReply({field: sorted(map(bytes.hex, ids)) for field, ids in ids_by_field.items()})


def _parse_waiters(entries: list[Any]) -> Iterator[Waiter]:
    for entry in entries:
        match entry:
            # The Raft engine forwards these values to the leader unchanged, and a value that cannot
            # be encoded would stop it.
            case {
                "waiter": waiter,
                "lock": str(lock),
                "holder": str(holder),
                "waited_ms": int(ms),
            } if 0 <= ms <= _WAITED_MS_MAX:
                if has_hidden_characters(holder) or len(holder.encode()) > limits.NAME_BYTES:
                    raise documents.make_invalid_error(
                        "renewal: holder is too long or contains invisible characters"
                    )
                yield Waiter(_parse_hex_id("waiter", waiter), check_name("lock", lock), holder, ms)
            case _:
                raise documents.make_invalid_error(
                    "renewal: each waiting entry needs a valid waiter, lock, holder and waited_ms"
                )


def release_lock(node: ApiNode, _: Actor, call: ApiCall) -> Command:
    """Release a lock that is held by the given lease."""
    return DropLocks([[call.names["name"], _parse_hex_id("lease", call.query.get("lease"))]])


def break_lock(node: ApiNode, _: Actor, call: ApiCall) -> Command:
    """Break a lock. It becomes free after its TTL, or immediately with `now=1`."""
    return node.locks.drop_command(call.names["name"], now=call.parse_flag("now"))


def _parse_hex_id(field: str, text: Any) -> bytes:
    if not isinstance(text, str) or not _ID_PATTERN.fullmatch(text):
        raise documents.make_invalid_error(f"{field}: {str(text)[:40]!r} is not 32 hex digits")
    return bytes.fromhex(text)


_LOCK: Final = schemas.add_title(
    "Lock",
    schemas.make_response(
        kind=schemas.make_enum("lock"),
        name=schemas.NAME,
        holder=schemas.TEXT,
        note=schemas.TEXT,
        is_broken=schemas.FLAG,
        waiting=schemas.make_array(schemas.TEXT),
        meta=schemas.META,
    ),
)
_HEX_ID: Final = {"type": "string", "pattern": _ID_PATTERN.pattern}
_HEX_IDS: Final = schemas.make_array(_HEX_ID)
_WAITER: Final = schemas.make_request_body(
    "waiter lock holder waited_ms",
    waiter=_HEX_ID,
    lock=schemas.NAME,
    holder=schemas.TEXT,
    waited_ms=schemas.COUNT,
)
_LOCK_PATH: Final = "/v1/locks/{name:.+}"

ROUTES: Final = (
    Route(
        "GET",
        "/v1/locks",
        resources.make_list_handler("lock", lambda node: node.locks),
        query="prefix limit after before consistency",
        response=schemas.make_page_response(_LOCK),
    ),
    Route(
        "GET",
        _LOCK_PATH,
        resources.make_get_handler(lambda node: node.locks),
        query="consistency",
        response=_LOCK,
    ),
    Route(
        "PUT",
        _LOCK_PATH,
        acquire_lock,
        is_nonblocking=True,
        is_idempotent=True,
        body=schemas.make_request_body(
            "lease holder ttl_s",
            lease=_HEX_ID,
            holder=schemas.TEXT,
            ttl_s={"type": "number"},
            note=schemas.make_nullable(schemas.TEXT),
        ),
        response=schemas.WRITTEN,
    ),
    Route(
        "DELETE",
        _LOCK_PATH,
        break_lock,
        is_nonblocking=True,
        is_idempotent=True,
        query="now",
        response=schemas.WRITTEN,
    ),
    Route(
        "POST",
        "/v1/lock-renewals",
        renew_leases,
        body=schemas.make_request_body(
            leases=schemas.make_nullable({"type": "object", "additionalProperties": schemas.NAME}),
            waiting=schemas.make_nullable(schemas.make_array(_WAITER)),
        ),
        response=schemas.make_response(alive=_HEX_IDS, may_try=_HEX_IDS),
    ),
    Route(
        "DELETE",
        "/v1/lock-leases/{name:.+}",
        release_lock,
        is_nonblocking=True,
        is_idempotent=True,
        query="lease",
        response=schemas.WRITTEN,
    ),
)
