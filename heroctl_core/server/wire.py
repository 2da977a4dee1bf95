"""What crosses the wire: requests and replies as values, errors as problem documents (RFC 9457).

Pure. Must not know the HTTP library (http/request.py) nor what the routes do (routes.py).
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ..base.json_text import load
from ..base.request_ids import KEY_RULE, request_id_from_key
from ..base.text import Unreadable, decode
from ..catalogue.reads import Consistency
from ..errors import CommandRejected, HeroctlError, UsageError

if TYPE_CHECKING:
    from ..backup.save import Snapshot

PROBLEM_TYPE: Final = "application/problem+json"
EVENTS_TYPE: Final = "text/event-stream"
SNAPSHOT_TYPE: Final = "application/vnd.heroctl.snapshot"
_ETAG: Final = re.compile(r'"?([0-9]{1,19})"?')


class Call(NamedTuple):
    """One request, read and checked: what a route's function gets.

    `names` are the parts of the path, `body` the decoded JSON. `expect` and `request_id` come from
    If-Match and Idempotency-Key. `may_be_behind`: the cluster may allow what is denied here; who
    raises a denial is asked again when this node shows what the cluster has.
    """

    names: Mapping[str, str]
    query: Mapping[str, str]
    body: Any
    request_id: bytes | None
    expect: int | None
    may_be_behind: bool = False

    @property
    def consistency(self) -> Consistency:
        """How fresh a read must be."""
        asked = self.query.get("consistency", "linearizable")
        if asked == "linearizable":
            return "linearizable"
        if asked == "stale":
            return "stale"
        raise UsageError(f"consistency is {asked!r}; allowed: linearizable, stale")

    @property
    def is_stale(self) -> bool:
        """True when the answer may be this node's copy, however old."""
        return self.consistency == "stale"

    @property
    def labels(self) -> dict[str, str]:
        """The labels that are asked for: label.KEY=VALUE."""
        given = self.query.items()
        labels = {k.removeprefix("label."): v for k, v in given if k.startswith("label.")}
        for key, value in labels.items():
            if key.endswith("!") or value.startswith("="):
                hint = "label.KEY=VALUE is for equal ones; lists take selector=team!=shop"
                raise UsageError(f"label.{key}={value} fits nothing", hint=hint)
        return labels

    @property
    def selector(self) -> dict[str, str] | str:
        """What narrows a list: such labels, or the text of a selector."""
        selector = self.query.get("selector")
        if selector is not None and self.labels:
            raise UsageError("label.KEY and selector are both given; give one of them")
        return self.labels if selector is None else selector

    def flag(self, name: str) -> bool:
        """A query parameter that is 1 or left out."""
        value = self.query.get(name, "0")
        if value not in ("0", "1"):
            raise UsageError(f"{name} is {value!r}; allowed: 0 or 1")
        return value == "1"

    def number(self, name: str, *, most: int) -> int | None:
        """A query parameter that is a number from 1 to `most`, or None when it is left out."""
        text = self.query.get(name)
        if text is None:
            return None
        if not (text.isascii() and text.isdigit() and len(text) < 19 and 1 <= int(text) <= most):
            raise UsageError(f"{name} is {text!r}; allowed: 1 to {most}")
        return int(text)


class Reply(NamedTuple):
    """The answer of a route. `stale` says that the body is this node's copy, `revision` is that of
    the row that it shows or wrote."""

    body: Any = None
    status: int = 200
    stale: bool = False
    revision: int | None = None
    content_type: str = "application/json"
    headers: Mapping[str, str] = MappingProxyType({})


def decode_body(data: bytes) -> Any:
    """The value of a JSON body; CommandRejected, with line and column, for anything else."""
    try:
        return load(decode(data))
    except Unreadable as error:
        raise CommandRejected("invalid", f"the body is no JSON: {error}") from error


_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"))
_STRICT: Final = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"))


def request_id(header: str | None) -> bytes | None:
    """The id of a write, from Idempotency-Key; None lets the catalogue make one."""
    if header is None:
        return None
    converted = request_id_from_key(header.rstrip(" \t"))
    if converted is None:
        raise UsageError(f"Idempotency-Key must be {KEY_RULE}")
    return converted


def expectation(if_match: str | None, if_none_match: str | None) -> int | None:
    """The revision that a write expects: 0 for If-None-Match: *, None for no expectation.

    One that does not fit is a conflict and gets 409, as from a transaction or a rule of the state:
    412 would be a second status for the same."""
    if if_none_match is not None:
        if if_none_match.strip() != "*" or if_match is not None:
            raise UsageError("If-None-Match must be *, and stand alone")
        return 0
    if if_match is None:
        return None
    found = _ETAG.fullmatch(if_match.strip())
    if not found:
        raise UsageError(f'If-Match is {if_match!r}; allowed: a revision, as in "17"')
    return int(found[1])


def problem(error: HeroctlError) -> dict[str, Any]:
    """The problem document of an error."""
    document: dict[str, Any] = {
        "type": f"urn:heroctl:problem:{error.reason}",
        "title": error.reason.replace("_", " "),
        "status": error.http_status,
        "detail": error.message,
        "reason": error.reason,
        "exit_code": error.exit_code,
    }
    if error.hint:
        document["hint"] = error.hint
    return document


def summary(saved: Snapshot) -> dict[str, Any]:
    """What the header X-Heroctl-Snapshot says about an archive."""
    return {
        "size_bytes": saved.size_bytes,
        "sha256": saved.sha256,
        "revision": saved.revision,
        "stale": saved.stale,
        "counts": dict(saved.counts),
        "warning": saved.warning,
    }


def encode_if_valid(value: Any) -> bytes | None:
    """Return the value as JSON, or None if it contains something that JSON cannot represent."""
    try:
        return _STRICT.encode(value).encode(errors="backslashreplace")
    except (TypeError, ValueError, RecursionError):
        return None


def encode(value: Any) -> bytes:
    """A value as JSON bytes. An error may quote what is no text."""
    return _ENCODER.encode(value).encode(errors="backslashreplace")
