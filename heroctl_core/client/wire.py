"""What a client sends and hears, as values: calls, answers, events. Pure.

docs/api.md says what they mean. What may be repeated is decided here, for every call alike.
"""

from __future__ import annotations

import binascii
import json
import os
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final
from urllib.parse import quote, unquote, urlencode

from .. import limits
from ..base import quoting
from ..base.request_ids import normalize_request_id
from ..errors import (
    REJECT_REASONS,
    CommandRejected,
    HeroctlError,
    NotApplied,
    Overloaded,
    Unreachable,
    UsageError,
)
from .intermediaries import describe_response, is_from_node, parse_retry_after
from .response_parser import BadAnswer, Head

# Writes that a node does once, however often it gets them under one id; and what changes nothing
# when it is told again. A test compares them with the server's routes.
_REPEATED: Final = tuple(
    f"/v1/{path}"
    for path in (
        *("jobs/", "job-status/", "job-revert/", "secrets/", "secret-revert/", "settings/"),
        *("setting-revert/", "acl/policies/", "acl/roles/", "acl/tokens/", "ingress/", "nodes/"),
        *("keyring/rotate", "metrics", "transaction", "locks/", "lock-leases/", "tasks/"),
        *("backup/runs", "extensions/", "check", "node-heartbeat/", "lock-renewals"),
    )
)
# These concern the node that gets them, or have it ask its destinations, which takes long.
_OF_ONE_NODE: Final = (
    *("/v1/status", "/v1/restore", "/v1/cluster/resume", "/v1/cluster/yield"),
    *("/v1/backup/archives", "/v1/backup/retention", "/v1/backup/doctor"),
    *("/v1/backup/flush", "/v1/backup/position", "/v1/backup/timeline", "/v1/backup/verify"),
    *("/livez", "/readyz", "/metrics"),
)
_USUAL: Final = ("consistency", "linearizable")
_METHODS: Final = ("GET", "PUT", "POST", "DELETE")
_PATH: Final = re.compile(r"/[\x21-\x7e]*")
_HEADER: Final = re.compile(r"[\x20-\x7e]*")
_CHECK_ADDRESS: Final = "check the address and its path, and that no proxy asks for a sign-in there"
_CHECK_UPSTREAM: Final = "check that the node behind the proxy is running, and the proxy's log"
_RAISE_BODY_LIMIT: Final = "raise the proxy's limit (nginx: client_max_body_size), or bypass it"


@dataclass(frozen=True, slots=True)
class Call:
    """One request, as every try sends it. `target` is the path with its query, `headers` are lines
    of their own."""

    method: str
    target: str
    headers: str = ""
    body: bytes | None = field(default=None, repr=False)  # may hold a secret
    request_id: bytes | None = None  # of a write
    may_repeat: bool = True  # when nobody knows whether it was done
    is_bound: bool = False  # to the node that got it first


class Lost(Exception):
    """A request was sent, and its answer did not come or broke off. `is_old`: the connection had
    been kept from an earlier call."""

    def __init__(self, what: str, *, is_old: bool = False, hint: str | None = None) -> None:
        super().__init__(what)
        self.is_old, self.hint = is_old, hint


class ForeignResponse(Lost):
    """A proxy or another web server responded in place of a node."""

    def __init__(self, head: Head, message: str | None = None) -> None:
        self.status = status = head.status
        # Only a client error proves that no node executed the request. A proxy can also replace
        # a failed response with a redirect or with a maintenance page that has status 200.
        self.may_have_reached_node = not 400 <= status < 500
        self.is_lasting = status < 500 and status != 408
        super().__init__(
            message or f"the response {describe_response(head)} is not from a HeroCtl node",
            hint=_CHECK_ADDRESS if self.is_lasting else _CHECK_UPSTREAM,
        )

    def to_error(self, address: str) -> HeroctlError:
        """Return the error for a request to `address` that is known to have had no effect."""
        if self.status == 413:
            message = f"a proxy at {address} refused the request body as too large"
            return CommandRejected("too_large", message, hint=_RAISE_BODY_LIMIT)
        return Unreachable(f"no node answers at {address}: {self}", hint=self.hint)


class Undialled(Exception):
    """Nobody is there, and nothing was sent; `why` is for people. `is_lasting`: time does not mend
    it."""

    def __init__(self, why: Unreachable, *, is_lasting: bool = False) -> None:
        super().__init__(why)
        self.why, self.is_lasting = why, is_lasting


@dataclass(frozen=True, slots=True)
class Answer:
    """What a node answered: the decoded JSON body, and where its state stood."""

    body: Any
    revision: int | None
    generation: int | None
    leader: str | None
    age_s: float | None  # seconds since the node heard a quorum; None: the answer is not stale


@dataclass(frozen=True, slots=True)
class Event:
    """One server-sent event: put, delete, rows, bookmark or end."""

    name: str
    cursor: str
    body: Any


def call_of(
    method: str,
    path: str,
    *,
    query: Mapping[str, object] | None = None,
    body: object = None,
    expect: int | None = None,
    request_id: bytes | str | None = None,
    headers: Mapping[str, str] | None = None,
) -> Call:
    """The call; UsageError for what HTTP cannot carry."""
    if method not in _METHODS:
        raise UsageError(f"method is {method!r}; allowed: {', '.join(_METHODS)}")
    is_read = method == "GET"
    lines = "".join(f"{name}: {_line(name, value)}\r\n" for name, value in (headers or {}).items())
    sent_id = None
    if not is_read:
        sent_id = new_request_id() if request_id is None else normalize_request_id(request_id)
        if type(sent_id) is not bytes or len(sent_id) != 16:
            raise CommandRejected("invalid", "a request id has 16 bytes, or is text such as a UUID")
        lines += f"Idempotency-Key: {sent_id.hex()}\r\n"
        if "Content-Type" not in (headers or {}):
            lines += "Content-Type: application/json\r\n"
    if expect is not None:
        lines += f'If-Match: "{expect}"\r\n'
    data = None
    if not _PATH.fullmatch(path):
        raise UsageError(f"path is {path[:80]!r}, not that of a request: path_of quotes names")
    if body is not None:
        try:
            data = json.dumps(body, ensure_ascii=False, separators=(",", ":")).encode()
        except (RecursionError, TypeError, ValueError) as error:
            raise UsageError(f"the body is nothing that JSON can hold: {error}") from error
    makes_token = method == "PUT" and path.startswith("/v1/acl/tokens/")  # told once, and lost
    return Call(
        method,
        with_query(path, query),
        lines,
        data,
        sent_id,
        may_repeat=is_read or (path.startswith(_REPEATED) and not makes_token),
        is_bound=path.startswith(_OF_ONE_NODE),
    )


def _line(name: str, value: str) -> str:
    if not _HEADER.fullmatch(value):
        raise UsageError(f"{name} is not one line of ASCII")
    return value


def new_request_id() -> bytes:
    """A random id under which a write may be repeated for ten minutes. It begins so that no node
    takes it for one with a time in it: that of a wrong clock would make every write too late."""
    return b"\xff" + os.urandom(15)


def path_of(*parts: str) -> str:
    """An API path of parts, each quoted: names may have a slash in them."""
    if "" in parts:
        raise UsageError("the name is empty", hint="is a variable of the command line not set?")
    try:
        return "/v1/" + "/".join(quote(part, safe="") for part in parts)
    except UnicodeEncodeError as error:  # bytes of the command line that are no text
        raise UsageError(f"the name {error.object!r} is not UTF-8") from error


def with_query(path: str, query: Mapping[str, object] | None) -> str:
    """`path` with a query; what is None, or what a node takes anyway, is left out; true is 1."""
    given = [each for each in (query or {}).items() if each[1] is not None and each != _USUAL]
    if not given:
        return path  # nearly every call: quoting takes longer than all the rest of it
    try:
        text = urlencode([(k, int(v) if isinstance(v, bool) else v) for k, v in given])
    except UnicodeEncodeError as error:
        raise UsageError(f"{quoting.quote(error.object)} is not UTF-8") from error
    except (RecursionError, ValueError) as error:
        raise UsageError("a query parameter is too deeply nested or too large a number") from error
    return f"{path}{'&' if '?' in path else '?'}{text}"


def answer_of(head: Head, body: bytes, target: str = "") -> Answer:
    """What an answer says; raises the error that it describes, or ForeignResponse."""
    read = head.headers.get
    if head.status >= 300:
        raise problem_of(head, body)
    try:
        is_json, text = "json" in read("content-type", ""), body.decode()
        answer = Answer(
            json.loads(text) if is_json and text else text,
            _number(read("x-heroctl-revision"), int),
            _number(read("x-heroctl-generation"), int),
            read("x-heroctl-leader") or None,
            _number(read("x-heroctl-age"), float),
        )
    except (ValueError, RecursionError) as error:
        raise ForeignResponse(head) from error
    if not is_from_node(head, answer.body, target):
        raise ForeignResponse(head)
    return answer


def _number(text: str | None, kind: Callable[[str], Any]) -> Any:
    return None if text is None else kind(text)


def problem_of(head: Head, body: bytes) -> HeroctlError:
    """Return the error that a problem document, or a proxy's 429, describes.

    Raises:
        ForeignResponse: The response is neither.
    """
    try:
        problem = error_of(json.loads(body))
    except (ValueError, KeyError, TypeError, RecursionError) as error:
        if head.status != 429:
            raise ForeignResponse(head) from error
        problem = Overloaded(f"a proxy responded with {describe_response(head)}")
    problem.http_status = head.status
    if isinstance(problem, NotApplied):
        problem.retry_after_s = parse_retry_after(head)
    return problem


def check_base_path(call: Call, base_path: str, head: Head, body: bytes) -> None:
    """Raise ForeignResponse if the node received the address's path as part of the route.

    Otherwise the node's 404 for the route would claim that the requested resource does not exist.
    """
    if not base_path or head.status != 404:
        return
    route = unquote(base_path + call.target.partition("?")[0])
    if problem_of(head, body).message == f"no route {call.method} {route}":
        raise ForeignResponse(head, f"no proxy removed the path {base_path} from the request")


def error_of(told: Any) -> HeroctlError:
    """The error of a decoded problem document; KeyError or TypeError for anything else."""
    reason, detail = str(told["reason"]), str(told["detail"])
    hint = told.get("hint")
    if reason in REJECT_REASONS:
        return CommandRejected(reason, detail, hint=hint)
    error = _classes().get(reason, HeroctlError)(detail, hint=hint)
    error.hint = hint
    if reason != error.reason:  # from a newer node: its own words about what it means
        error.reason, error.exit_code = reason, int(told.get("exit_code", 1))
    return error


def _classes() -> dict[str, type[HeroctlError]]:
    """Reason → class, for every class but CommandRejected, which has many reasons."""
    found: dict[str, type[HeroctlError]] = {}
    waiting: list[type[HeroctlError]] = [HeroctlError]
    while waiting:
        kind = waiting.pop()
        waiting += kind.__subclasses__()
        if kind is not CommandRejected:
            found.setdefault(kind.reason, kind)
    return found


class Events:
    """Reads server-sent events (WHATWG HTML) from the pieces of a body."""

    def __init__(self) -> None:
        self._rest = b""

    def feed(self, data: bytes) -> list[Event]:
        """Those that are whole by now. With `end` comes a problem document, and nothing more."""
        *blocks, self._rest = (self._rest + data).split(b"\n\n")
        if len(self._rest) > limits.EVENT_BYTES:
            raise BadAnswer(f"an event of more than {limits.EVENT_BYTES} bytes")
        fields = [
            dict(line.partition(": ")[::2] for line in b.decode().split("\n")) for b in blocks
        ]
        return [  # the others are comments, which only say that the node is there
            Event(each["event"], each.get("id", ""), json.loads(each["data"]))
            for each in fields
            if "data" in each
        ]


def repr_digest(sha256: bytes) -> str:
    """The value of the Repr-Digest header (RFC 9530)."""
    return f"sha-256=:{binascii.b2a_base64(sha256, newline=False).decode()}:"
