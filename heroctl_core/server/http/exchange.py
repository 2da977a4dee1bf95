"""One request-response exchange: request parsing, common response headers and logging."""

from __future__ import annotations

import itertools
import logging
import math
import os
import re
import time
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import parse_qsl
from wsgiref.handlers import format_date_time

from ...errors import CommandRejected, HeroctlError, UsageError
from ...raft.interface import RaftStatus
from .. import wire
from ..node_interface import ApiNode
from ..status import find_leader_name, get_generation
from .auth import NO_ACTOR
from .request import IncomingRequest, make_body_too_large_error

_REFRESH_INTERVAL_S: Final = 0.25
_OPERATOR_STATUSES: Final = (500, 507)


class NodeStateHeaders:
    """Builds the response headers that describe the node's state.

    The node's status is refreshed four times per second instead of for each response. The revision
    and the age of a stale read are always current.
    """

    def __init__(self, node: ApiNode) -> None:
        self._node = node
        self._refresh_at_s = 0.0
        self._headers: dict[str, str] = {}

    def measure_as_of_s(self) -> float:
        """Return the monotonic time up to which the node has every write, or minus infinity."""
        return time.monotonic() - self._node._state_reader.get_age_s()

    def build_headers(self) -> dict[str, str]:
        self._refresh_node_status()
        return {"X-Heroctl-Revision": str(self._node.revision), **self._headers}

    def _refresh_node_status(self) -> None:
        now_s = time.monotonic()
        if now_s >= self._refresh_at_s:
            self._headers = _build_status_headers(self._node._get_raft_status())
            self._refresh_at_s = now_s + _REFRESH_INTERVAL_S


def _build_status_headers(raft: RaftStatus) -> dict[str, str]:
    return {
        "X-Heroctl-Generation": str(get_generation(raft)),
        "X-Heroctl-Leader": find_leader_name(raft) or "",
        "Cache-Control": "no-store",
        "Date": format_date_time(time.time()),
        "Server": "heroctl",  # No version is disclosed.
    }


# A request id supplied by the caller is written to the log.
_SAFE_ID: Final = re.compile(r"[A-Za-z0-9._:/+=-]{1,64}")
_ID_PREFIX: Final = os.urandom(6).hex()  # The prefix differs between nodes and between restarts.
_REQUEST_COUNTER: Final = itertools.count(1)

_log = logging.getLogger("heroctl.api")


def _split_query(text: str) -> list[tuple[str, str]]:
    if text == "consistency=stale":  # The most common query needs no decoding.
        return [("consistency", "stale")]
    try:
        return parse_qsl(text, keep_blank_values=True, errors="strict")
    except UnicodeDecodeError as error:
        raise UsageError("the query string is not valid UTF-8") from error


class HttpExchange:
    """The state of one request while it is being processed.

    Attributes:
        route: The route's path template, set after routing.
        actor: The caller, set after authentication.
        may_be_behind: Whether permissions were checked against local state that may be out of date.
        is_remote_read: Whether the request only reads, and policies decide what it may see.
        write_count: The number of writes if the request is a batch, and otherwise 0.
        failed_count: The number of those writes that have failed.
    """

    __slots__ = (
        *("_body", "_node_headers", "_started_s", "failed_count", "is_remote_read", "write_count"),
        *("actor", "id", "may_be_behind", "query", "request", "request_id", "route", "status"),
        "_as_of_s",
    )

    def __init__(self, request: IncomingRequest, node_headers: NodeStateHeaders) -> None:
        self.request = request
        self.request_id: bytes | None = None  # From Idempotency-Key; `build_call` sets it.
        self.route = ""
        self.actor = NO_ACTOR
        self.may_be_behind = False
        self.is_remote_read = False
        self._body: bytes | None = None
        self.status = 200
        self.write_count = self.failed_count = 0
        self.query: dict[str, str] = {}
        client_id = request.headers.get("x-request-id")
        self.id = (
            client_id
            if client_id and _SAFE_ID.fullmatch(client_id)
            else f"{_ID_PREFIX}-{next(_REQUEST_COUNTER)}"
        )
        self._node_headers = node_headers
        self._as_of_s = -math.inf
        self._started_s = time.perf_counter()

    def parse_query(self) -> None:
        """Parse the query string, and raise UsageError if a parameter is repeated."""
        self.query = query = {}
        for name, value in _split_query(self.request.query):
            if name in query:
                raise UsageError(f"query parameter {name[:40]!r} is repeated; specify it only once")
            query[name] = value
        if query.get("consistency") == "stale":
            self.record_state_age()

    def record_state_age(self) -> None:
        """Record the state's age before a stale read, because the node may catch up during it."""
        self._as_of_s = self._node_headers.measure_as_of_s()

    def check_body_type_and_size(self, max_bytes: int) -> None:
        """Reject the request if its headers announce a body that is not JSON or is too large."""
        headers = self.request.headers
        content_type = headers.get("content-type", "missing").partition(";")[0].strip().lower()
        if encoding := headers.get("content-encoding"):
            content_type += f" with encoding {encoding}"
        if content_type != "application/json":
            error = UsageError(f"the content type is {content_type}; allowed: application/json")
            error.http_status = 415
            raise error
        # The parser allows any number of leading zeros, but int() limits the number of digits.
        if (size := int(headers.get("content-length", "").strip().lstrip("0") or 0)) > max_bytes:
            raise make_body_too_large_error(size, max_bytes)

    def read_body(self) -> bytes:
        """Return the complete request body. Repeated calls return the same bytes."""
        if self._body is None:
            self._body = self.request.consume_body()
        return self._body

    @property
    def body_bytes(self) -> int:
        """The size of the request body, once it has been read."""
        return len(self._body or b"")

    def build_call(self, names: Mapping[str, str], body: Any = None) -> wire.ApiCall:
        """Build the `ApiCall` that is passed to the route's handler."""
        get_header = self.request.headers.get
        self.request_id = wire.parse_idempotency_key(get_header("idempotency-key"))
        # For reads, If-None-Match refers to the response instead.
        expect = None
        if self.request.method not in ("GET", "HEAD"):
            expect = wire.parse_expected_revision(
                get_header("if-match"), get_header("if-none-match")
            )
        return wire.ApiCall(names, self.query, body, self.request_id, expect, self.may_be_behind)

    def send_reply(self, reply: wire.ApiReply, error: HeroctlError | None = None) -> None:
        """Send a handler's reply as the HTTP response and log the request."""
        body = reply.body if isinstance(reply.body, bytes) else wire.encode(reply.body)
        headers = self.build_response_headers(stale=reply.stale)
        self.status = reply.status
        headers["Content-Type"] = reply.content_type
        headers.update(reply.headers)
        if reply.revision is not None:
            headers["ETag"] = tag = f'"{reply.revision}"'
            request = self.request
            if request.method in ("GET", "HEAD") and request.headers.get("if-none-match") == tag:
                self.status = 304  # The client already has this revision.
                body = b""
        self.request.send_response(self.status, headers, body)
        self.log_request(error)

    def send_error(self, error: HeroctlError, **headers: str) -> None:
        """Send an error response as a problem document."""
        if error.http_status == 401:
            headers["WWW-Authenticate"] = "Bearer"
        if error.http_status == 429:
            # Every rate limit allows at least one request per second.
            headers["Retry-After"] = str(getattr(error, "retry_after_s", 0) or 1)
        reply = wire.ApiReply(
            wire.build_problem_document(error),
            status=error.http_status,
            content_type=wire.PROBLEM_TYPE,
            headers=headers,
        )
        self.send_reply(reply, error)

    def build_response_headers(self, *, stale: bool = False) -> dict[str, str]:
        """Return the headers that every response includes."""
        headers = self._node_headers.build_headers()
        if stale and self._as_of_s > -math.inf:
            headers["X-Heroctl-Age"] = f"{time.monotonic() - self._as_of_s:.3f}"
        headers["X-Request-Id"] = self.id
        return headers

    def log_failed_write(self, error: HeroctlError) -> None:
        """Count a failed write of a batch, and log it if it needs an operator's attention."""
        self.failed_count += 1
        if _needs_operator(error):
            _log.warning("%s", error, extra={"request_id": self.id, "caller": self.actor.name})

    def log_request(self, error: HeroctlError | None = None) -> None:
        """Log one line for the request, omitting names, query and body, which may be secret."""
        needs_operator = error is not None and _needs_operator(error)
        # A line costs more than a read, and the audit log already records every write.
        is_routine = error is None and not self.failed_count
        level = logging.WARNING if needs_operator else logging.DEBUG if is_routine else logging.INFO
        # Refusals come by the thousand, and have a metric and an alert instead.
        level = logging.DEBUG if self.status == 429 else level
        if not _log.isEnabledFor(level):
            return
        counts = {"writes": self.write_count, "failed": self.failed_count}
        detail = ""
        if needs_operator:  # Other errors may quote the request.
            detail = f": {error}"
        elif self.failed_count:
            detail = f": {self.failed_count} of {self.write_count} writes failed"
        _log.log(
            level,
            "answered %s %s with %s%s",
            self.request.method,
            self.route or "(no route)",
            self.status,
            detail,
            extra={
                "request_id": self.id,
                "caller": self.actor.name,
                "method": self.request.method,
                "route": self.route,
                "status": self.status,
                "duration_ms": round((time.perf_counter() - self._started_s) * 1000, 1),
                **(counts if self.write_count else {}),
            },
        )


def _needs_operator(error: HeroctlError) -> bool:
    # A bug in `apply` is logged where it ran, because this message may quote the rows.
    return error.http_status in _OPERATOR_STATUSES and not isinstance(error, CommandRejected)
