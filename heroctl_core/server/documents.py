"""Documents – the bodies of writes and of answers – to the arguments of the catalogue and back.

Pure. A document that was read may be written again as it is: its `meta` is not looked at.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import UTC, datetime
from functools import lru_cache
from typing import Any, Final, Protocol

from ..base.clock import rfc3339_ms, span_s, time_as_given, unix_ms
from ..base.formatting import did_you_mean, type_of
from ..base.json_text import replace_non_json
from ..base.redaction import HIDDEN, is_plain_word
from ..base.text import from_base64
from ..errors import CommandRejected
from .wire import Call, encode, encode_if_valid

# What the cluster knows of a resource: values, and times that end with _ms.
_META: Final = ("version", "revision", "status", "state", "ttl_s", "problem")
_META_TIMES: Final = tuple(
    (f"{what}_ms", f"{what}_at") for what in ("created", "modified", "status", "state", "seen")
)


class Shown(Protocol):
    """A value of the catalogue."""

    def to_json(self) -> dict[str, Any]: ...


def invalid(message: str) -> CommandRejected:
    """The error for a document that has to be changed."""
    return CommandRejected("invalid", message)


def document(resource: Shown) -> dict[str, Any]:
    """A resource as a document: what a user wrote on top, what the cluster knows in `meta`."""
    shown = resource.to_json()
    meta: dict[str, Any] = {
        key: value for key in _META if (value := shown.pop(key, None)) is not None
    }
    for key, told in _META_TIMES:
        if (time_ms := shown.pop(key, None)) is not None:
            meta[told] = rfc3339_ms(time_ms)
    return {**shown, "meta": meta} if meta else shown


def encode_document(shown: dict[str, Any]) -> bytes:
    """Return a document as JSON, even if a stored value in it is not valid in JSON."""
    return encode_if_valid(shown) or encode(make_encodable(shown))


def make_encodable(shown: dict[str, Any]) -> dict[str, Any]:
    """Return the document with text in place of non-JSON values, noting that in `meta.problem`."""
    if encode_if_valid(shown) is not None:
        return shown
    result: dict[str, Any] = replace_non_json(shown)
    problem = "it contains values that JSON cannot represent, which are shown as text"
    result.setdefault("meta", {})["problem"] = problem
    return result


_time_of: Final = lru_cache(maxsize=4096)(time_as_given)  # a thousand series have the same times


def series(shown: Shown, *, with_samples: bool) -> dict[str, Any]:
    """A metric series as a document; times with milliseconds, so that it can be put again."""
    told = shown.to_json()
    result: dict[str, Any] = {
        "kind": "metrics",
        "series": told["series"],
        "labels": told["labels"],
        "meta": {
            "first": time_as_given(told["first_ms"]),
            "last": time_as_given(told["last_ms"]),
            "value": told["last"],
        },
    }
    if with_samples:
        result["meta"] |= {"min": told["least"], "max": told["most"]}
        result["samples"] = [[_time_of(time_ms), value] for time_ms, value in told["samples"]]
    return result


def fields(call: Call, kind: str, allowed: str, *, key: str = "name") -> dict[str, Any]:
    """The body's fields. CommandRejected invalid for a body of another kind or name, or with a
    field that is none of the words in `allowed`."""
    body = call.body
    if not isinstance(body, dict):
        raise invalid(f"the body is {type_of(body)}, not a {kind} document")
    if body.get("kind", kind) != kind:
        raise invalid(f"the body is of kind {_quote(body['kind'], kind)}; allowed here: {kind}")
    name = call.names.get("name")
    if name is not None and body.get(key, name) != name:
        raise invalid(f"the body has the {key} {_quote(body[key], kind)}, the path {name!r}")
    known = {"kind", "meta", key, *allowed.split()}
    unknown = sorted(set(body) - known)
    if unknown:
        meant = did_you_mean(unknown[0], sorted(known - set(body)))
        allowed = ", ".join(sorted(known))
        # A missing space or quote turns part of a secret into a key, usually without a value.
        is_field = is_plain_word(unknown[0]) and body[unknown[0]] is not None
        field = unknown[0] if kind != "secret" or is_field else HIDDEN
        raise invalid(f"{kind}: unknown field {field}{meant}; allowed: {allowed}")
    return body


def refuse_fields(call: Call) -> None:
    """Raise CommandRejected unless the body is empty, so that no option is silently ignored."""
    if call.body not in (None, {}):
        raise invalid("this request takes no fields in its body; send {}")


def _quote(value: object, kind: str) -> str:
    """Quote the kind or name of a document, unless a typo may have put a secret into it."""
    if isinstance(value, dict | list):
        return f"({type_of(value)})"
    is_safe = kind != "secret" or (isinstance(value, str) and is_plain_word(value))
    return repr(value) if is_safe else HIDDEN


def node_spec(call: Call) -> dict[str, Any]:
    """The fields of a node document."""
    body = fields(call, "node", "address labels resources")
    return {
        "address": required(body, "node", "address"),
        "labels": body.get("labels"),
        "resources": body.get("resources") or {},
    }


def required(body: Mapping[str, Any], kind: str, field: str) -> Any:
    """A field that must be there."""
    if body.get(field) is None:
        raise invalid(f"{kind}: {field} is missing")
    return body[field]


def secret_value(name: str, body: Mapping[str, Any]) -> bytes:
    """The plain value of the document of secret `name`. No message quotes it."""
    text, encoded = body.get("value"), body.get("value_base64")
    if (text is None) == (encoded is None):
        raise invalid(f"secret {name}: one of value and value_base64 is needed")
    if text is not None:
        return str(text).encode()
    try:
        return from_base64(encoded)  # type: ignore[arg-type]
    except (AttributeError, ValueError) as error:
        raise invalid(f"secret {name}: value_base64 is not base64") from error


def time_ms(place: str, text: object) -> int:
    """Milliseconds since 1970 of an RFC 3339 time, or of a number of seconds or milliseconds."""
    if isinstance(text, int) and not isinstance(text, bool):
        return unix_ms(text)
    try:
        moment = datetime.fromisoformat(text)  # type: ignore[arg-type]
    except (TypeError, ValueError) as error:
        raise invalid(
            f"{place} is {text!r}; allowed: a time, as in 2027-01-01T00:00:00Z"
        ) from error
    if moment.tzinfo is None:
        raise invalid(f"{place} is {text!r} without a time zone; add Z for UTC")
    # Not timestamp(): a float of seconds may be one millisecond off.
    delta = moment - datetime(1970, 1, 1, tzinfo=UTC)
    return (delta.days * 86_400 + delta.seconds) * 1000 + delta.microseconds // 1000


def expiry_ms(expires: object, now_ms: int) -> int:
    """When a token ends: at a time, or after a span from now, as in 24h."""
    span = span_s(expires) if isinstance(expires, str) else None
    try:
        end_ms = time_ms("token: expires", expires) if span is None else now_ms + span * 1000
    except CommandRejected as error:
        error.hint = "or how long from now, as in 24h, 30d"
        raise
    if end_ms <= now_ms:
        raise invalid(f"token: expires is {expires}, which is past: it would open nothing")
    return end_ms


def samples(body: Mapping[str, Any]) -> list[tuple[int, Any]]:
    """The samples of a metrics document: `samples`, or `start`, `step_s` and `values`."""
    given = body.get("samples")
    if given is not None:
        return list(_pairs(given))
    start_ms = time_ms("metrics: start", required(body, "metrics", "start"))
    step_s = required(body, "metrics", "step_s")
    values = required(body, "metrics", "values")
    if not step_s > 0:
        raise invalid(f"metrics: step_s is {step_s!r:.40}; allowed: a number above 0")
    if not (len(values) - 1) * step_s * 1000 < 2**63:  # also true for NaN, which 0 * infinity is
        raise invalid("metrics: step_s is too large: the last sample would have no valid time")
    return [(start_ms + round(i * step_s * 1000), value) for i, value in enumerate(values)]


def _pairs(given: list[list[Any]]) -> Iterator[tuple[int, Any]]:
    for number, pair in enumerate(given, 1):
        if len(pair) != 2:
            raise invalid(f"metrics: sample {number} must be [time, value]")
        if isinstance(pair[1], str):
            raise invalid(f"metrics: value {number} is text, not a number")
        yield time_ms(f"metrics: sample {number}", pair[0]), pair[1]
