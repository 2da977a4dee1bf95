"""Conversion between the API's JSON documents and the catalogue's arguments and values.

This module does no I/O. A document that was read can be written back unchanged, because its `meta`
field is ignored.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Any, Final, Protocol

from ..base.clock import format_timestamp, parse_duration_s, parse_rfc3339, rfc3339_ms, to_unix_ms
from ..base.formatting import describe_type, did_you_mean
from ..base.json_text import replace_non_json_values
from ..base.redaction import HIDDEN, is_plain_word
from ..base.text import from_base64
from ..errors import CommandRejected
from ..responses.resources import SeriesJson
from ..services.values import invalid_input
from ..values.rows import MetricSeries
from .wire import ApiCall, encode, encode_if_valid

# The fields that the cluster maintains for a resource: plain values, then `_ms` timestamps.
_META_FIELDS: Final = (
    "version",
    "revision",
    "status",
    "status_revision",
    "state",
    "ttl_s",
    "problem",
)
_META_TIMES: Final = tuple(
    (f"{what}_ms", f"{what}_at") for what in ("created", "modified", "status", "state", "seen")
)
# The rows of a transaction share their timestamps.
_format_row_time: Final = lru_cache(maxsize=256, typed=True)(rfc3339_ms)


class JsonConvertible(Protocol):
    """A catalogue value that can be converted to JSON."""

    def to_json(self) -> dict[str, Any]:
        """Return the value as a JSON object."""


def serialize_resource(resource: JsonConvertible) -> dict[str, Any]:
    """Return a resource as a document, with the fields that the cluster maintains in `meta`."""
    content = resource.to_json()
    meta: dict[str, Any] = {
        key: value for key in _META_FIELDS if (value := content.pop(key, None)) is not None
    }
    for key, json_key in _META_TIMES:
        if (time_ms := content.pop(key, None)) is not None:
            meta[json_key] = _format_row_time(time_ms)
    return {**content, "meta": meta} if meta else content


def encode_document(content: dict[str, Any]) -> bytes:
    """Return a document as JSON, even if a stored value in it is not valid in JSON."""
    return encode_if_valid(content) or encode(make_json_encodable(content))


def make_json_encodable(content: dict[str, Any]) -> dict[str, Any]:
    """Return a document in which values that JSON cannot represent are replaced by text.

    If a value was replaced, the field `meta.problem` of the result says so.

    This concerns bytes, NaN and infinity, which the embedded library returns unchanged.
    """
    if encode_if_valid(content) is not None:
        return content
    result: dict[str, Any] = replace_non_json_values(content)
    problem = "it contains values that JSON cannot represent, which are shown as text"
    result.setdefault("meta", {})["problem"] = problem
    return result


_format_time: Final = lru_cache(maxsize=4096)(format_timestamp)  # Many series share timestamps.


def serialize_series(series: MetricSeries, *, with_samples: bool) -> SeriesJson:
    """Return a metric series as a document, with millisecond times so it can be written back."""
    first = format_timestamp(series.first_ms)
    last = format_timestamp(series.last_ms)
    result: SeriesJson = {
        "kind": "metrics",
        "series": series.series,
        "labels": series.labels,
        "meta": {"first": first, "last": last, "value": series.last},
    }
    if with_samples:
        result["meta"] |= {"min": series.least, "max": series.most}
        result["samples"] = [(_format_time(time_ms), value) for time_ms, value in series.samples]
    return result


def validate_fields(
    call: ApiCall, kind: str, fields: Iterable[str] = (), *, key: str = "name"
) -> dict[str, Any]:
    """Return the request body after checking its kind, its name and its field names.

    Raises:
        Invalid: The body has the wrong kind or name, or a field that is not in `fields`.
    """
    body: dict[str, Any] = call.body  # The route has already checked its type.
    if body.get("kind", kind) != kind:
        raise invalid_input(
            f"the body is of kind {_quote_unless_secret(body['kind'], kind)}; allowed here: {kind}"
        )
    name = call.names.get("name")
    if name is not None and body.get(key, name) != name:
        raise invalid_input(
            f"the body has the {key} {_quote_unless_secret(body[key], kind)}, "
            f"but the path has {name!r}"
        )
    known = {"kind", "meta", key, *fields}
    if not known.issuperset(body):
        unknown = sorted(set(body) - known)
        suggestion = did_you_mean(unknown[0], sorted(known - set(body)))
        allowed = ", ".join(sorted(known))
        # A missing space or quote turns part of a secret into a key, usually without a value.
        is_field = is_plain_word(unknown[0]) and body[unknown[0]] is not None
        field = unknown[0] if kind != "secret" or is_field else HIDDEN
        raise invalid_input(f"{kind}: unknown field {field}{suggestion}; allowed: {allowed}")
    return body


def require_empty_body(call: ApiCall) -> dict[str, Any]:
    """Check that the request body is empty, and return an empty dict of fields.

    Raises:
        CommandRejected: The body has fields, which would otherwise be silently ignored.
    """
    if call.body is not None and call.body != {}:
        raise invalid_input("this request takes no fields in its body; send {}")
    return {}


def _quote_unless_secret(value: object, kind: str) -> str:
    """Format the kind or name of a document for an error message.

    In a secret's document, anything but a plain word is hidden, because a typo may have moved the
    secret value into that field.
    """
    if isinstance(value, dict | list):
        return f"({describe_type(value)})"
    is_safe = kind != "secret" or (isinstance(value, str) and is_plain_word(value))
    return repr(value) if is_safe else HIDDEN


def require_field(body: Mapping[str, Any], kind: str, field: str) -> Any:
    """Return a field of the body, or raise CommandRejected if it is missing or null."""
    if body.get(field) is None:
        raise invalid_input(f"{kind}: {field} is missing")
    return body[field]


def parse_secret_value(name: str, text: str | None, encoded: str | None) -> bytes:
    """Return the plaintext value from a secret's document. Errors never quote the value."""
    if (text is None) == (encoded is None):
        raise invalid_input(f"secret {name}: specify exactly one of value and value_base64")
    if text is not None:
        return text.encode()
    try:
        return from_base64(encoded)  # type: ignore[arg-type]
    except (AttributeError, ValueError) as error:
        raise invalid_input(f"secret {name}: value_base64 is not base64") from error


def parse_time_ms(field_label: str, text: object) -> int:
    """Convert an RFC 3339 time, or Unix time in seconds or milliseconds, to milliseconds."""
    if isinstance(text, int) and not isinstance(text, bool):
        return to_unix_ms(text)
    try:
        return parse_rfc3339(text)  # type: ignore[arg-type]
    except (TypeError, ValueError) as error:
        allowed = "a time such as 2027-01-01T00:00:00Z, with a time zone (add Z for UTC)"
        raise invalid_input(f"{field_label} is {text!r}; allowed: {allowed}") from error


def parse_expiry_ms(expires: object, now_ms: int) -> int:
    """Return a token's expiry time, given as a timestamp or as a duration such as `24h`."""
    duration_s = parse_duration_s(expires) if isinstance(expires, str) else None
    try:
        end_ms = (
            parse_time_ms("token: expires", expires)
            if duration_s is None
            else now_ms + duration_s * 1000
        )
    except CommandRejected as error:
        error.hint = "a duration from now, such as 24h or 30d, is also allowed"
        raise
    if end_ms <= now_ms:
        raise invalid_input(f"token: expires is {expires}, which is in the past")
    return end_ms


def parse_samples(body: Mapping[str, Any]) -> list[tuple[int, Any]]:
    """Return the samples of a metrics document, from `samples` or `start`, `step_s`, `values`."""
    pairs = body.get("samples")
    if pairs is not None:
        return list(_parse_sample_pairs(pairs))
    start_ms = parse_time_ms("metrics: start", require_field(body, "metrics", "start"))
    step_s = require_field(body, "metrics", "step_s")
    values = require_field(body, "metrics", "values")
    if not step_s > 0:
        raise invalid_input(f"metrics: step_s is {step_s!r:.40}; allowed: a number above 0")
    # This also rejects NaN, which results from 0 * infinity.
    if not (len(values) - 1) * step_s * 1000 < 2**63:
        raise invalid_input(
            "metrics: step_s is too large: the last sample would have no valid time"
        )
    return [(start_ms + round(i * step_s * 1000), value) for i, value in enumerate(values)]


def _parse_sample_pairs(pairs: list[list[Any]]) -> Iterator[tuple[int, Any]]:
    for number, pair in enumerate(pairs, 1):
        if len(pair) != 2:
            raise invalid_input(f"metrics: sample {number} must be [time, value]")
        if isinstance(pair[1], str):
            raise invalid_input(f"metrics: value {number} is text, not a number")
        yield parse_time_ms(f"metrics: sample {number}", pair[0]), pair[1]
