"""One request, read into values, and its answer with the headers that every answer has."""

from __future__ import annotations

import itertools
import logging
import os
import re
import time
from collections.abc import Mapping
from email.utils import formatdate
from typing import Any, Final
from urllib.parse import parse_qsl

from ...errors import HeroctlError, UsageError
from .. import wire
from ..node_interface import Node
from ..status import Status
from .auth import NOBODY
from .request import Request, too_large

_REFRESH_S: Final = 0.25


class Position:
    """Asks the node four times a second, not for each answer, but for the revision."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._refresh_at_s = 0.0
        self._headers: dict[str, str] = {}
        self._age_s: float | None = None

    @property
    def age_s(self) -> float | None:
        """How many seconds this node's copy may be behind; None when nobody can say."""
        self._look()
        return self._age_s

    def headers(self, *, stale: bool) -> dict[str, str]:
        """A new dict. With `stale` also how old this node's copy may be."""
        self._look(now=stale)
        if stale and self._age_s is not None:
            return {**self._told(), "X-Heroctl-Age": f"{self._age_s:.3f}"}
        return self._told()

    def _look(self, *, now: bool = False) -> None:
        now_s = time.monotonic()
        if now or now_s >= self._refresh_at_s:
            status = self._node.status()
            self._refresh_at_s, self._headers = now_s + _REFRESH_S, _of(status)
            self._age_s = status.age_s

    def _told(self) -> dict[str, str]:
        return {"X-Heroctl-Revision": str(self._node.revision), **self._headers}


def _of(status: Status) -> dict[str, str]:
    return {
        "X-Heroctl-Generation": str(status.generation),
        "X-Heroctl-Leader": status.leader or "",
        "Cache-Control": "no-store",
        "Date": formatdate(usegmt=True),
        "Server": "heroctl",  # the library would tell its version to everybody
    }


_SAFE_ID: Final = re.compile(r"[A-Za-z0-9._:/+=-]{1,64}")  # what a caller sends stands in our log
_ID_PREFIX: Final = os.urandom(6).hex()  # other nodes and other starts have another one
_NUMBERS: Final = itertools.count(1)

_log = logging.getLogger("heroctl.api")


class Exchange:
    """A request under way. `actor` and `route` are known once they have been found out.
    `may_be_behind`: who may do this was looked up in rows that the cluster may have changed since.
    """

    __slots__ = (
        *("_body", "_position", "_started_s"),
        *("actor", "id", "may_be_behind", "query", "request", "route", "status"),
    )

    def __init__(self, request: Request, position: Position) -> None:
        self.request = request
        self.route = ""
        self.actor = NOBODY
        self.may_be_behind = False
        self._body: bytes | None = None
        self.status = 200
        self.query: dict[str, str] = {}
        asked = request.headers.get("x-request-id")
        self.id = asked if asked and _SAFE_ID.fullmatch(asked) else f"{_ID_PREFIX}-{next(_NUMBERS)}"
        self._position = position
        self._started_s = time.perf_counter()

    def read_query(self) -> None:
        """Takes the query apart; UsageError for a parameter that comes twice: one would be lost."""
        self.query = found = {}
        try:
            pairs = parse_qsl(self.request.query, keep_blank_values=True, errors="strict")
        except UnicodeDecodeError as error:
            raise UsageError("the query is not UTF-8") from error
        for name, value in pairs:
            if name in found:
                raise UsageError(f"query parameter {name[:40]!r} is there twice; give it once")
            found[name] = value

    def check_body(self, most_bytes: int) -> None:
        """Refuses what is no JSON document, or too long a one, by its head."""
        headers = self.request.headers
        told = headers.get("content-type", "of no type").partition(";")[0].strip().lower()
        if encoding := headers.get("content-encoding"):
            told += f" in {encoding}"
        if told != "application/json":
            error = UsageError(f"the body is {told}; allowed: application/json")
            error.http_status = 415
            raise error
        # The parser allows any number of leading zeros, but int() limits the number of digits.
        if (size := int(headers.get("content-length", "").strip().lstrip("0") or 0)) > most_bytes:
            raise too_large(size, most_bytes)

    def take_body(self) -> bytes:
        """All of it, also when it is asked for again."""
        if self._body is None:
            self._body = self.request.take()
        return self._body

    def call(self, names: Mapping[str, str], body: Any = None) -> wire.Call:
        """What a route's function gets."""
        read = self.request.headers.get
        is_read = self.request.method in ("GET", "HEAD")  # there If-None-Match is about the answer
        return wire.Call(
            names=names,
            query=self.query,
            body=body,
            request_id=self.request_id,
            expect=None if is_read else wire.expectation(read("if-match"), read("if-none-match")),
            may_be_behind=self.may_be_behind,
        )

    @property
    def request_id(self) -> bytes | None:
        """Under which a write may be repeated; None lets the catalogue make one."""
        return wire.request_id(self.request.headers.get("idempotency-key"))

    @property
    def age_s(self) -> float | None:
        """See Position.age_s."""
        return self._position.age_s

    def answer(self, reply: wire.Reply, error: HeroctlError | None = None) -> None:
        """Sends the answer of a route."""
        body = reply.body if isinstance(reply.body, bytes) else wire.encode(reply.body)
        headers, self.status = self.headers(stale=reply.stale), reply.status
        headers["Content-Type"] = reply.content_type
        headers.update(reply.headers)
        if reply.revision is not None:
            headers["ETag"] = tag = f'"{reply.revision}"'
            request = self.request
            if request.method in ("GET", "HEAD") and request.headers.get("if-none-match") == tag:
                body, self.status = b"", 304  # the caller has it
        self.request.answer(self.status, headers, body)
        self.log(error)

    def refuse(self, error: HeroctlError, **headers: str) -> None:
        """Sends an error as a problem document."""
        if error.http_status == 401:
            headers["WWW-Authenticate"] = "Bearer"
        if error.http_status == 429:
            headers["Retry-After"] = "1"  # no limit is below one a second
        reply = wire.Reply(
            wire.problem(error),
            status=error.http_status,
            content_type=wire.PROBLEM_TYPE,
            headers=headers,
        )
        self.answer(reply, error)

    def headers(self, *, stale: bool = False) -> dict[str, str]:
        """What every answer has."""
        headers = self._position.headers(stale=stale)
        headers["X-Request-Id"] = self.id
        return headers

    def log(self, error: HeroctlError | None = None) -> None:
        """One line: never a name, a query or a body, which may be secret."""
        needs_operator = error is not None and error.http_status in (500, 507)
        is_probe = error is None and self.actor is NOBODY  # they come every few seconds
        level = logging.WARNING if needs_operator else logging.DEBUG if is_probe else logging.INFO
        if not _log.isEnabledFor(level):
            return
        _log.log(
            level,
            "%s" if needs_operator else "answered",
            *((error,) if needs_operator else ()),
            extra={
                "request_id": self.id,
                "caller": self.actor.name,
                "method": self.request.method,
                "route": self.route,
                "status": self.status,
                "duration_ms": round((time.perf_counter() - self._started_s) * 1000, 1),
            },
        )
