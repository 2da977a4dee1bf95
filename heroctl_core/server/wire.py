"""Request and reply values of the API, JSON encoding, and problem documents (RFC 9457).

This module does no I/O. It must not depend on the HTTP parser (http/request.py) or on the route
handlers (routes.py).
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ..base.json_text import load
from ..base.quoting import quote
from ..base.request_ids import KEY_RULE, request_id_from_key
from ..base.text import TextParseError, decode
from ..errors import CommandRejected, HeroctlError, UsageError
from ..responses.backups import SnapshotSummaryJson
from ..responses.common import ProblemJson
from ..services.reads import Consistency

if TYPE_CHECKING:
    from ..values.backups import Snapshot
    from ..values.permissions import TokenWritten
    from ..values.rows import Written

PROBLEM_TYPE: Final = "application/problem+json"
EVENTS_TYPE: Final = "text/event-stream"
SNAPSHOT_TYPE: Final = "application/vnd.heroctl.snapshot"
_ETAG: Final = re.compile(r'"?([0-9]{1,19})"?')


class ApiCall(NamedTuple):
    """A parsed and validated request, as passed to a route handler.

    Attributes:
        names: The path parameters.
        body: The decoded JSON body.
        request_id: The id derived from the Idempotency-Key header.
        expect: The revision that If-Match or If-None-Match requires.
        may_be_behind: Whether this node's permissions may be out of date. If so, a handler that
            raises a denial is called again after the node has caught up.
        has_passed_barrier: Whether the server has already waited for the read barrier.
        rows: The number of rows that the X-Heroctl-Rows header asks for.
        takes_stored_rows: Whether the client understands responses/stored_lists.py.
        awaited: The name of the backup run or restore test whose end the client waits for.
    """

    names: Mapping[str, str]
    query: Mapping[str, str]
    body: Any
    request_id: bytes | None
    expect: int | None
    may_be_behind: bool = False
    has_passed_barrier: bool = False
    rows: int | None = None
    takes_stored_rows: bool = False
    awaited: str | None = None

    @property
    def consistency(self) -> Consistency:
        """The read consistency that the handler must still ensure."""
        if self.has_passed_barrier:
            return "stale"
        requested = self.query.get("consistency", "linearizable")
        if requested == "linearizable":
            return "linearizable"
        if requested == "stale":
            return "stale"
        raise UsageError(f"consistency is {quote(requested)}; allowed: linearizable, stale")

    @property
    def is_stale(self) -> bool:
        """Whether the response may come from this node's local state, however old it is."""
        return not self.has_passed_barrier and self.consistency == "stale"

    @property
    def labels(self) -> dict[str, str]:
        """The label filters, given in the query as `label.KEY=VALUE`."""
        parameters = self.query.items()
        labels = {k.removeprefix("label."): v for k, v in parameters if k.startswith("label.")}
        for key, value in labels.items():
            if key.endswith("!") or value.startswith("="):
                hint = "label.KEY=VALUE tests only equality; lists also accept selector=team!=shop"
                raise UsageError(f"label.{key}={value} cannot match any label", hint=hint)
        return labels

    @property
    def selector(self) -> dict[str, str] | str:
        """The label filter for a list: either exact labels or the text of a selector."""
        selector = self.query.get("selector")
        if selector is not None and self.labels:
            raise UsageError("label.KEY and selector cannot be combined; use only one of them")
        return self.labels if selector is None else selector

    def parse_flag(self, name: str) -> bool:
        """Return whether a boolean query parameter is 1. It may also be 0 or absent."""
        value = self.query.get(name, "0")
        if value not in ("0", "1"):
            raise UsageError(f"{name} is {quote(value)}; allowed: 0 or 1")
        return value == "1"

    def parse_integer(self, name: str, *, maximum: int) -> int | None:
        """Return a query parameter as an integer from 1 to `maximum`, or None if it is absent."""
        text = self.query.get(name)
        if text is None:
            return None
        if not (text.isascii() and text.isdigit() and len(text) < 19 and 1 <= int(text) <= maximum):
            raise UsageError(f"{name} is {quote(text)}; allowed: 1 to {maximum}")
        return int(text)


class ApiReply(NamedTuple):
    """The response that a route handler returns.

    `stale` means that the body comes from this node's local state. `revision` is the revision of
    the row that was read or written, and is sent as the ETag. `is_pending` means that the body
    describes unfinished work, so the server holds it back from a client that awaits the end.
    """

    body: Any = None
    status: int = 200
    stale: bool = False
    revision: int | None = None
    content_type: str = "application/json"
    headers: Mapping[str, str] = MappingProxyType({})
    is_pending: bool = False


class WriteBatch(NamedTuple):
    """Independent writes that a route handler returns for the server to execute."""

    writes: list[dict[str, Any]]


def build_write_reply(written: Written | TokenWritten) -> ApiReply:
    """Return the reply to a write, with its revision as the ETag."""
    return ApiReply(written.to_json(), revision=written.revision)


def decode_body(data: bytes) -> Any:
    """Decode a JSON body, or raise CommandRejected with the line and column of the error."""
    try:
        return load(decode(data))
    except TextParseError as error:
        raise CommandRejected("invalid", f"the body is not valid JSON: {error}") from error


_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))
_STRICT_ENCODER: Final = json.JSONEncoder(
    ensure_ascii=False, allow_nan=False, separators=(",", ":")
)


def parse_idempotency_key(header: str | None) -> bytes | None:
    """Convert an Idempotency-Key to a request id. None lets the catalogue generate one."""
    if header is None:
        return None
    converted = request_id_from_key(header.rstrip(" \t"))
    if converted is None:
        raise UsageError(f"Idempotency-Key must be {KEY_RULE}")
    return converted


def parse_row_count(header: str) -> int:
    """Return the number in an X-Heroctl-Rows header, or raise UsageError."""
    if not re.fullmatch("[1-9][0-9]{0,17}", header.strip()):
        raise UsageError(f"X-Heroctl-Rows is {quote(header)}; allowed: 1 to {10**18 - 1}")
    return int(header)


def parse_expected_revision(if_match: str | None, if_none_match: str | None) -> int | None:
    """Return the revision that a write expects: 0 for `If-None-Match: *`, or None for any.

    A mismatch is a conflict with status 409, as it is for a transaction or a state machine rule.
    Status 412 would be a second code for the same error.
    """
    if if_none_match is not None:
        if if_none_match.strip() != "*" or if_match is not None:
            raise UsageError("If-None-Match must be * and cannot be combined with If-Match")
        return 0
    if if_match is None:
        return None
    match = _ETAG.fullmatch(if_match.strip())
    if not match:
        raise UsageError(f'If-Match is {quote(if_match)}; allowed: a revision such as "17"')
    return int(match[1])


def build_problem_document(error: HeroctlError) -> ProblemJson:
    """Return the RFC 9457 problem document for an error."""
    document: ProblemJson = {
        "type": f"urn:heroctl:problem:{error.reason}",
        "title": error.reason.replace("_", " "),
        "status": error.http_status,
        "detail": error.message,
        "reason": error.reason,
        "exit_code": error.exit_code,
    }
    if error.hint:
        document["hint"] = error.hint
    if error._unknown_route:
        document["unknown_route"] = error._unknown_route
    return document


def summarize_snapshot(saved: Snapshot) -> SnapshotSummaryJson:
    """Return the snapshot details that are sent in the X-Heroctl-Snapshot header."""
    summary: SnapshotSummaryJson = {
        "size_bytes": saved.size_bytes,
        "sha256": saved.sha256,
        "revision": saved.revision,
        "stale": saved.stale,
        "counts": dict(saved.counts),
        "warning": saved.warning,
    }
    if saved._missing_data:
        summary["missing_data"] = saved._missing_data
    return summary


def encode_if_valid(value: Any) -> bytes | None:
    """Return the value as JSON, or None if it contains something that JSON cannot represent."""
    try:
        return _STRICT_ENCODER.encode(value).encode(errors="backslashreplace")
    except (TypeError, ValueError, RecursionError):
        return None


def encode(value: Any) -> bytes:
    """Encode a value as JSON, escaping invalid Unicode that an error message may quote."""
    return _ENCODER.encode(value).encode(errors="backslashreplace")
