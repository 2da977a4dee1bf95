"""Routes for locks that belong to a named holder, who renews them. See locks/holds.py."""

from __future__ import annotations

from dataclasses import replace
from typing import Annotated

from ..base.redaction import HIDDEN
from ..errors import NotFound
from ..responses.resources import LockJson
from ..services.access_control.authorization import Actor
from ..state.commands import Command
from ..state.lock_commands import ReleaseLock
from ..state.locks import describe_missing_hold
from ..values.rows import HeldLock
from .declaration import operation
from .documents import serialize_resource
from .node_interface import ApiNode
from .query import Query
from .route import Retry
from .wire import ApiReply

_Holder = Annotated[str, Query("the name of the holder")]


@operation(
    "PUT /v1/lock-holds/{name:.+}",
    permission="write on lock",
    retry=Retry.WITH_KEY,
    body="lock",
    is_nonblocking=True,
)
def put_lock_hold(
    node: ApiNode, name: str, *, holder: str, ttl_s: float, note: str = ""
) -> Command:
    """Acquire a lock for a named holder, or change its TTL and note.

    This does not renew the lock. Rely on it only after a renewal, which returns the fencing token.
    """
    return node.locks._build_hold_command(name, holder, ttl_s, note)


@operation(
    "POST /v1/lock-hold-renewals/{name:.+}",
    permission="write on lock",
    retry=Retry.SAFE,
    body="renewal",
    returns=LockJson,
    is_urgent=True,
    is_exempt_from_catch_up=True,
)
def renew_lock_hold(node: ApiNode, actor: Actor, name: str, *, holder: str) -> ApiReply:
    """Renew a named holder's lock for its TTL, counted from when the request was sent.

    The status is 404 if the holder does not have the lock, or if the lock is broken.
    """
    return _build_hold_reply(name, holder, node.locks._renew_hold(name, holder, actor), actor)


@operation("GET /v1/lock-holds/{name:.+}", permission="write on lock", returns=LockJson)
def get_lock_hold(node: ApiNode, actor: Actor, name: str, holder: _Holder = "") -> ApiReply:
    """Return a lock if the named holder has it, without renewing it."""
    return _build_hold_reply(name, holder, node.locks._find_hold(name, holder, actor), actor)


@operation(
    "DELETE /v1/lock-holds/{name:.+}",
    permission="write on lock",
    retry=Retry.WITH_KEY,
    is_nonblocking=True,
)
def release_lock_hold(name: str, expect: int | None, holder: _Holder = "") -> Command:
    """Release a named holder's lock.

    Send the fencing token in If-Match, so that a delayed request cannot end a later acquisition.
    """
    return ReleaseLock(name, holder, expect)


def _build_hold_reply(name: str, holder: str, lock: HeldLock | None, actor: Actor) -> ApiReply:
    if lock is None:
        raise NotFound(describe_missing_hold(name, holder))
    if lock.note and actor._is_read_denied("lock", name):  # Any writer can claim a holder's name.
        lock = replace(lock, note=HIDDEN)
    return ApiReply(serialize_resource(lock), revision=lock.revision)
