"""The documents of the API as the values that an embedded control plane gives, and back. Pure."""

from __future__ import annotations

import base64
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from ..base.codec import NotCanonical, canonical
from ..base.formatting import type_of
from ..base.quoting import quote
from ..errors import CommandRejected
from ..tasks.records import run_of
from ..values.permissions import Policy, Role, Token, rules_of
from ..values.rows import (
    Change,
    ExtensionRow,
    HeldLock,
    IngressRoute,
    Job,
    MetricSeries,
    Node,
    Secret,
    Setting,
)
from ..values.tasks import Task, TaskRun
from ..values.value import V, value_of

Document = Mapping[str, Any]


@dataclass(frozen=True, slots=True)
class Part:
    """A write that was not sent yet: for `transaction`. Nothing else is to be done with it."""

    action: str  # put | delete | expect
    kind: str
    name: str
    document: Document = field(default_factory=dict, repr=False)  # may hold a secret
    expect: int | None = None


def operation(part: object) -> dict[str, Any]:
    """A part as POST /v1/transaction takes it; CommandRejected invalid for anything else."""
    if not isinstance(part, Part):
        fault = f"a transaction is of commands and expectations, not of {type_of(part)}"
        raise CommandRejected("invalid", fault)
    told = {"action": part.action, "kind": part.kind, "name": part.name, **part.document}
    return told if part.expect is None else {**told, "expect": part.expect}


def plain(place: str, value: object) -> Any:
    """What JSON can hold, as it is; CommandRejected invalid, with the place, for anything else."""
    try:
        return canonical(value, place=place, binary=False)
    except NotCanonical as error:
        raise CommandRejected("invalid", str(error)) from error


def value_in(kind: type[V], document: Document) -> V:
    """The value of a document: what the cluster knows is in `meta` there, and times are text."""
    row = _row({**document, **document.get("meta", {})})
    if kind in _OWN:
        row |= _OWN[kind](row)
    return value_of(kind, row)


def time_ms(text: str | None) -> int | None:
    """Milliseconds since 1970 of a time in a document."""
    if text is None:
        return None
    delta = datetime.fromisoformat(text) - _START  # a float of seconds may be a millisecond off
    return (delta.days * 86_400 + delta.seconds) * 1000 + delta.microseconds // 1000


def time_text(time_ms: int) -> str:
    """The time as a document has it; CommandRejected invalid for one that no calendar has."""
    try:
        return (_START + timedelta(milliseconds=time_ms)).isoformat(timespec="milliseconds")
    except (OverflowError, TypeError, ValueError):
        raise CommandRejected("invalid", f"no calendar has the time {quote(time_ms)}") from None


_KINDS: Final[Mapping[str, type[Any]]] = {
    "job": Job,
    "secret": Secret,
    "setting": Setting,
    "ingress": IngressRoute,
    "node": Node,
    "policy": Policy,
    "role": Role,
    "token": Token,
    "lock": HeldLock,
    "task": Task,
}
_START: Final = datetime(1970, 1, 1, tzinfo=UTC)


def _row(document: Document) -> dict[str, Any]:
    """With its times as the values have them."""
    return dict(
        (f"{name[:-3]}_ms", time_ms(value)) if name.endswith("_at") else (name, value)
        for name, value in document.items()
    )


def run_in(document: Document) -> TaskRun:
    """The run of a task."""
    return run_of(_row(document))


def change_in(event: Document) -> Change:
    """The change that an event of a watch tells."""
    kind, at = event["kind"], (event["cursor"], event["revision"], event["action"])
    value = value_in(_KINDS.get(kind, ExtensionRow), event["value"])
    return Change(*at, kind, event["name"], value)


def series_in(document: Document) -> MetricSeries:
    """A series, with the samples that came."""
    meta = document["meta"]
    samples = tuple((time_ms(at) or 0, value) for at, value in document.get("samples", ()))
    first_ms, last_ms = (time_ms(meta[name]) or 0 for name in ("first", "last"))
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


def _secret(row: Document) -> Document:
    if "value_base64" in row:
        return {"value": base64.b64decode(row["value_base64"])}
    return {"value": row["value"].encode()} if "value" in row else {}


def _task(row: Document) -> Document:
    return {"done_ms": row["done_ms"] or 0, "runs": tuple(map(run_in, row["runs"]))}


# What a document has in another form.
_OWN: Final[Mapping[type[Any], Callable[[Document], Document]]] = {
    Secret: _secret,
    Policy: lambda row: {"rules": rules_of(row["rules"])},
    Role: lambda row: {"policies": tuple(row["policies"])},
    Token: lambda row: {
        "policies": tuple(row["policies"]),
        "roles": tuple(row["roles"]),
        "expires_ms": time_ms(row["expires"]),
    },
    HeldLock: lambda row: {"waiting": tuple(row["waiting"])},
    Task: _task,
    ExtensionRow: lambda row: {"section": row["kind"], "row": base64.b64decode(row["row"])},
}
