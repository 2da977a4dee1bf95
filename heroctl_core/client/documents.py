"""Convert between the API's JSON documents and the library's value types, without I/O."""

from __future__ import annotations

import base64
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from pathlib import Path
from typing import Any, Final

from ..base.clock import parse_optional_time, parse_rfc3339
from ..base.codec import NotCanonical, canonicalize
from ..base.formatting import describe_type
from ..base.kinds import KINDS
from ..base.quoting import quote
from ..errors import CommandRejected
from ..state.outcome import StoredResult
from ..tasks.records import parse_task_run
from ..values.permissions import Policy, Role, Token, parse_stored_rules
from ..values.rows import (
    VALUE_TYPES,
    Change,
    ExtensionRow,
    HeldLock,
    MetricSeries,
    Secret,
)
from ..values.tasks import Task, TaskRun
from ..values.value import T, V, build_dataclass, build_row_value
from .wire import ClientRequest, build_call, build_path

Document = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Part:
    """One operation of a client transaction. Pass it to `transaction` or `submit`.

    Attributes:
        action: "put", "delete", "expect" or "call".
        kind: The resource type, such as "job".
        name: The name of the resource, which is empty for a call.
        document: The fields to write, which may include a secret.
        expect: The revision that the resource must have, or None for any.
    """

    action: str
    kind: str
    name: str
    document: Document = field(default_factory=dict, repr=False)
    expect: int | None = None


@dataclass(frozen=True, slots=True)
class RemoteRestoreReport:
    """The result of a restore through a client: the parts of a `RestoreReport` that a node sends.

    Attributes:
        receipt: The record of the restore, with its generation, revision and restore id.
        safety_copy: The path on the node of the safety copy of the previous state, if any.
        no_safety_copy: Why the safety copy is missing or incomplete.
        finished: Whether this run only completed an interrupted restore.
    """

    receipt: Mapping[str, Any]
    safety_copy: Path | None
    no_safety_copy: str | None
    finished: bool
    _document: Document = field(repr=False)

    def to_json(self) -> dict[str, Any]:
        """Return the whole report, as `RestoreReport.to_json` does."""
        return dict(self._document)


def serialize_part(part: object) -> dict[str, Any]:
    """Convert a Part to an operation of POST /v1/transaction, or raise CommandRejected."""
    if not isinstance(part, Part):
        message = f"a transaction consists of commands and expectations, not {describe_type(part)}"
        raise CommandRejected("invalid", message)
    if part.action == "call":
        return {"action": part.action, "kind": part.kind, **part.document}
    document = {"action": part.action, "kind": part.kind, "name": part.name, **part.document}
    return document if part.expect is None else {**document, "expect": part.expect}


def build_part_call(part: object, request_id: bytes | str | None) -> ClientRequest:
    """Build the request that applies a Part on its own, or raise CommandRejected."""
    if not isinstance(part, Part):
        raise CommandRejected("invalid", f"{describe_type(part)} is not a command")
    if part.action == "expect":
        message = "a revision precondition is only valid as a part of a transaction"
        raise CommandRejected("invalid", message)
    if part.action == "call":
        path = build_path("extensions", part.kind.removeprefix("ext-"))
        return build_call("POST", path, body=part.document, request_id=request_id)
    method, body = ("DELETE", None) if part.action == "delete" else ("PUT", part.document)
    path = build_path(*KINDS[part.kind].path, part.name)
    return build_call(method, path, body=body, expect=part.expect, request_id=request_id)


def parse_call_result(response: Document) -> StoredResult:
    """Return the result in a write's response: None if it has none, or False if that is gone."""
    if "result" in response:
        return base64.b64decode(response["result"])
    return False if "is_result_evicted" in response else None


def to_plain_json(field: str, value: object) -> Any:
    """Return `value` as plain JSON data, or raise a CommandRejected that names `field`."""
    try:
        return canonicalize(value, label=field, binary=False)
    except NotCanonical as error:
        raise CommandRejected("invalid", str(error)) from error


def parse_value(kind: type[V], document: Document) -> V:
    """Convert an API document to a value of type `kind`, flattening `meta` and parsing times."""
    row = _convert_time_fields_to_ms({**document, **document.get("meta", {})})
    if kind in _FIELD_CONVERTERS:
        row |= _FIELD_CONVERTERS[kind](row)
    return build_row_value(kind, row)


def parse_dataclass(kind: type[T], document: Document, **fields: object) -> T:
    """Build the dataclass `kind` from a JSON document, ignoring unknown keys.

    The keyword arguments in `fields` add to or override the document's values.
    """
    values = {key: tuple(v) if isinstance(v, list) else v for key, v in document.items()}
    return build_dataclass(kind, values | fields)


def format_time_ms(time_ms: int) -> str:
    """Format Unix milliseconds as ISO 8601, or raise CommandRejected if out of range."""
    try:
        return (_UNIX_EPOCH + timedelta(milliseconds=time_ms)).isoformat(timespec="milliseconds")
    except (OverflowError, TypeError, ValueError):
        raise CommandRejected("invalid", f"{quote(time_ms)} is not a valid time") from None


_KINDS: Final[Mapping[str, type[Any]]] = {
    **VALUE_TYPES,
    "policy": Policy,
    "role": Role,
    "token": Token,
    "task": Task,
}
_UNIX_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def _convert_time_fields_to_ms(document: Document) -> dict[str, Any]:
    """Replace each `*_at` time string with a `*_ms` field in Unix milliseconds."""
    row = dict(document)
    for name, name_in_ms in _find_time_fields(tuple(row)):
        row[name_in_ms] = parse_optional_time(row.pop(name))
    return row


@lru_cache(maxsize=64)  # All documents of a kind have the same fields.
def _find_time_fields(names: tuple[str, ...]) -> tuple[tuple[str, str], ...]:
    return tuple((name, f"{name[:-3]}_ms") for name in names if name.endswith("_at"))


def parse_run_document(document: Document) -> TaskRun:
    return parse_task_run(_convert_time_fields_to_ms(document))


def parse_change(event: Document) -> Change:
    kind = event["kind"]
    header = (event["cursor"], event["revision"], event["action"])
    value = parse_value(_KINDS.get(kind, ExtensionRow), event["value"])
    return Change(*header, kind, event["name"], value)


def parse_series(document: Document) -> MetricSeries:
    """Convert an API document to a metric series, with any samples that it contains."""
    meta = document["meta"]
    samples = tuple((parse_rfc3339(time), value) for time, value in document.get("samples", ()))
    first_ms, last_ms = (parse_optional_time(meta[name]) or 0 for name in ("first", "last"))
    labels = dict(document["labels"])
    return MetricSeries(
        document["series"],
        labels,
        samples,
        first_ms,
        last_ms,
        meta["value"],
        meta.get("min"),
        meta.get("max"),
    )


def _convert_secret_fields(row: Document) -> Document:
    if "value_base64" in row:
        return {"value": base64.b64decode(row["value_base64"])}
    return {"value": row["value"].encode()} if "value" in row else {}


def _convert_task_fields(row: Document) -> Document:
    return {"done_ms": row["done_ms"] or 0, "runs": tuple(map(parse_run_document, row["runs"]))}


# Converters for the fields whose JSON form differs from that of the value type.
_FIELD_CONVERTERS: Final[Mapping[type[Any], Callable[[Document], Document]]] = {
    Secret: _convert_secret_fields,
    Policy: lambda row: {"rules": parse_stored_rules(row["rules"])},
    Role: lambda row: {"policies": tuple(row["policies"])},
    Token: lambda row: {
        "policies": tuple(row["policies"]),
        "roles": tuple(row["roles"]),
        "expires_ms": parse_optional_time(row["expires"]),
    },
    HeldLock: lambda row: {"waiting": tuple(row["waiting"])},
    Task: _convert_task_fields,
    ExtensionRow: lambda row: {"section": row["kind"], "row": base64.b64decode(row["row"])},
}
