"""Who calls, and whether they may make one more request now.

Clients show a token and no certificate: a token says what may be done, and is revoked on every node
at once. Whoever wants certificates of clients puts a proxy in front. What a token gives is
remembered for a second, and forgotten at once when a policy or a token changes.
"""

from __future__ import annotations

import os
import re
import time
from hashlib import sha256
from typing import Final

from ...catalogue.access_control.acl import Acl
from ...catalogue.access_control.authorization import Actor
from ...client import local_socket
from ...config.model import Limits
from ...errors import CommandRejected, Overloaded
from ..node_interface import Node
from .request import Request

_COUNTED_MAX: Final = 10_000  # whoever is forgotten begins with a full bucket
NOBODY: Final = Actor("nobody")  # the actor where no token is needed
_HINT: Final = "set HEROCTL_TOKEN or HEROCTL_TOKEN_FILE; the first token: heroctl acl bootstrap"


def local(uid: int, login: str = "") -> Actor:
    """The operator behind a unix socket: root, or the user that the server runs as. Called by who
    logged in, as their client tells: with sudo everybody is root."""
    if uid not in (0, os.geteuid()):
        raise CommandRejected(
            "denied",
            f"user {uid} is neither root nor the server's own user",
            hint="use --addr and a token",
        )
    source = f"local:{uid}"
    name = login if re.fullmatch("local:[0-9]{1,10}", login) else source
    return Actor(name, operator=True, source=source)


def bearer(acl: Acl, header: str | None, *, source: str) -> Actor:
    """The actor of an Authorization header, or of a call without one when there is a policy for
    that, by the rows that are here now; CommandRejected denied, with status 401."""
    scheme, _, token = (header or "").partition(" ")
    if header is None and (anybody := acl.anonymous(source=source)) is not None:
        return anybody
    if scheme.lower() != "bearer":
        raise unknown("no token was given")
    try:
        return acl.recognise(token.strip(), source=source)
    except CommandRejected as error:
        raise unknown(error.message) from error


def unknown(message: str) -> CommandRejected:
    """The refusal of a caller who is not known."""
    error = CommandRejected("denied", message, hint=_HINT)
    error.http_status = 401  # who you are, not what you may do (RFC 9110, 15.5.2)
    return error


class Rates:
    """Lets each caller do `per_s` requests a second, and as many at once after a pause."""

    def __init__(self, per_s: int) -> None:
        self._per_s = per_s
        # By caller: how many requests are left, and when that was.
        self._buckets: dict[str, tuple[float, float]] = {}

    def allows(self, caller: str, now_s: float) -> bool:
        """Whether the caller may make one more request now; then it counts."""
        left, then_s = self._buckets.pop(caller, (float(self._per_s), now_s))
        left = min(float(self._per_s), left + (now_s - then_s) * self._per_s)
        allowed = left >= 1
        self._buckets[caller] = (left - allowed, now_s)  # last in the order of the dict
        if len(self._buckets) > _COUNTED_MAX:
            del self._buckets[next(iter(self._buckets))]
        return allowed


_CALLERS_MAX: Final = 1000
_REMEMBERED_S: Final = 1.0


class Callers:
    """Knows callers by their token, and strangers by their address. The operator on the unix socket
    is not counted. For the loop of one server; nothing here waits."""

    def __init__(self, node: Node, limit: Limits) -> None:
        self._node = node
        self.use(limit)
        self._rights = 0  # the version of policies and tokens that `_recent` is of
        self._recent: dict[bytes, tuple[Actor, float]] = {}  # by digest: no token stays in memory

    def use(self, limit: Limits) -> None:
        """Other limits from now on; everybody begins anew."""
        self._limit = limit
        self._known = Rates(limit.api_requests_per_s)
        self._strangers = Rates(limit.api_strangers_per_s)

    def check(self, request: Request, *, is_open: bool) -> Actor:
        """The caller, nobody where anybody may call; Overloaded for one who asks too often."""
        if is_open or "authorization" not in request.headers:
            if not request.connection.is_local:
                self._count_stranger(request)
            return NOBODY if is_open else self.who(request)
        try:
            actor = self.who(request)
        except CommandRejected:
            self._count_stranger(request)
            raise
        if not actor.operator and not self._known.allows(actor.name, time.monotonic()):
            most = self._limit.api_requests_per_s
            raise Overloaded(f"token {actor.name} made more than {most} requests a second")
        return actor

    def who(self, request: Request) -> Actor:
        """Who calls: the kernel's word on a unix socket, a token over TCP."""
        connection, header = request.connection, request.headers.get("authorization")
        if connection.is_local:
            uid = local_socket.peer_uid(connection.socket)
            return local(uid, request.headers.get(local_socket.LOGIN_HEADER.lower(), ""))
        now_s, rights = time.monotonic(), self._node.acl.version
        if rights != self._rights or len(self._recent) > _CALLERS_MAX:
            self._rights, self._recent = rights, {}
        source = connection.remote
        key = sha256(f"{source} {header}".encode(errors="surrogateescape")).digest()
        actor, until_s = self._recent.get(key, (NOBODY, 0.0))
        if now_s >= until_s:
            acl = self._node.acl
            actor = bearer(acl, header, source=source)
            left_s = _REMEMBERED_S
            if actor.expires_ms is not None:
                # The time may be nearly a millisecond further than it says.
                left_s = min(left_s, (actor.expires_ms - acl.time_ms() - 1) / 1000)
            self._recent[key] = actor, now_s + left_s
        return actor

    def _count_stranger(self, request: Request) -> None:
        address = request.connection.remote
        if not self._strangers.allows(address, time.monotonic()):
            most = self._limit.api_strangers_per_s
            raise Overloaded(f"{address} made more than {most} requests a second without a token")
