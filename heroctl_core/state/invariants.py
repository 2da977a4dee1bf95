"""What must hold in every state, checked from outside: by tests, verify, restore and the drill.

Nothing here trusts the machine's own counters; each is counted again from the rows.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from typing import Any, Final

from .. import limits
from ..base.codec import pack, unpack
from . import metrics
from .extensions import OWN, SETTINGS, TASKS
from .machine import View
from .names import name_fault
from .permissions import POLICY_PREFIX, ROLE_PREFIX, TOKEN_PREFIX
from .rows import BACKUPS, KINDS, LOCKS, NOT_ARCHIVED, label
from .tables import FINGERPRINT_MASK, STAGED, row_digest

Fields = dict[str, Any]

_PLAIN_TYPES: Final = frozenset({str, bytes, bool, type(None)})

_STAMP: Final = {"created_ms", "created_revision", "modified_ms", "revision", "version"}
_FIELDS: Final = {
    BACKUPS: _STAMP | {"record"},
    "ingress": _STAMP | {"host", "job", "path", "port", "tls"},
    "jobs": _STAMP | {"labels", "spec"},
    "keyring": _STAMP | {"wrapped"},
    LOCKS: _STAMP | {"holder", "lease", "note", "ttl_ms"},
    "metrics": _STAMP
    | {"count", "labels", "last_ms", "last_units", "points", "scale", "series", "step_ms"},
    "nodes": _STAMP | {"address", "labels", "resources"},
    "policy": _STAMP | {"rules"},
    "role": _STAMP | {"policies"},
    "secrets": _STAMP | {"metadata", "sealed"},
    SETTINGS: _STAMP | {"value"},
    TASKS: _STAMP | {"record"},
    "token": _STAMP | {"expires_ms", "name", "policies", "secret_hash"},
}
# Only in rows that have them.
_OPTIONAL: Final = {
    "jobs": {"history", "status", "status_ms"},
    "keyring": {"data_key"},
    LOCKS: {"broken_ms"},
    "metrics": {"last", "rise"},
    "nodes": {"state", "state_ms", "ttl_s"},
    "secrets": {"history"},
    SETTINGS: {"history"},
    "token": {"roles"},
}
# The rules accept any unsigned 64-bit integer in these fields, and release 0.5.0 proposed them.
_UNSIGNED: Final = {"acl": "expires_ms", "nodes": "ttl_s"}


def violations(view: View) -> list[str]:
    """A sentence for each thing that is wrong in `view`; empty for a sound state."""
    found = [sentence for kind in view.kinds for sentence in table_violations(view, kind)]
    series = {metrics.series_of(key) for key, _ in view.items("metrics")}
    if len(series) > limits.METRIC_SERIES:
        found.append(f"{len(series)} metric series, the limit is {limits.METRIC_SERIES}")
    total = sum(view.count(kind) for kind in view.kinds if not kind.startswith(STAGED))
    if total > limits.ROWS:
        found.append(f"{total} rows, the limit is {limits.ROWS}")
    return found


def table_violations(view: View, kind: str) -> Iterator[str]:
    """The same for the rows of one kind."""
    count = fingerprint = 0
    for key, row in view.items(kind):
        count += 1
        fingerprint += row_digest(kind, key, row)
        if kind in (*KINDS, *OWN, *NOT_ARCHIVED):
            for sentence in _row_violations(view, kind, key, row):
                yield f"{label(kind, key)}: {sentence}"
    if count != view.count(kind):
        yield f"{kind}: {count} rows, but {view.count(kind)} are counted"
    if fingerprint & FINGERPRINT_MASK != view.fingerprint(kind):
        yield f"{kind}: the fingerprint does not fit the rows"


def _row_violations(view: View, kind: str, key: str, row: bytes) -> Iterator[str]:
    if len(row) > limits.ROW_BYTES:
        yield f"{len(row)} bytes, the limit is {limits.ROW_BYTES}"
    try:
        fields = unpack(row)
    except ValueError as error:
        yield f"the row cannot be read: {error}"
        return
    if not _is_canonical(fields, row, unsigned=_UNSIGNED.get(kind)):
        yield "the row is not canonical"
    shape = key.partition("/")[0] if kind == "acl" else kind
    wanted = _FIELDS.get(shape, set())
    if type(fields) is not dict or set(fields) - _OPTIONAL.get(shape, set()) != wanted:
        yield "the row's fields are not those of its kind"
        return
    yield from _stamp_violations(view, fields)
    check = _CHECKS.get(shape)
    if check is not None:
        yield from check(view, key, fields)


def has_required_fields(kind: str, key: str, row: bytes) -> bool:
    """Return whether a row of a built-in table decodes to a map with the fields of its kind."""
    try:
        fields = unpack(row)
    except ValueError:
        return False
    required = _FIELDS.get(key.partition("/")[0] if kind == "acl" else kind)
    return required is not None and type(fields) is dict and fields.keys() >= required


def _is_canonical(value: object, data: bytes, unsigned: str | None = None) -> bool:
    """True when `data`, which `value` was unpacked from, is canonical; three times as fast as
    making the canonical bytes, and a restore waits for it."""
    ordered = value
    if unsigned and isinstance(value, dict) and type(value.get(unsigned)) is int:
        ordered = {**value, unsigned: 0}
    return _is_ordered(ordered) and pack(value) == data


def _is_ordered(value: object) -> bool:
    """True for JSON values (and bytes) whose maps have sorted text keys."""
    if type(value) in _PLAIN_TYPES:
        return True
    if isinstance(value, dict):
        keys = list(value)
        if any(type(key) is not str for key in keys) or keys != sorted(keys):
            return False
        return all(map(_is_ordered, value.values()))
    if isinstance(value, list):
        return all(map(_is_ordered, value))
    if isinstance(value, int):
        return value < 2**63  # msgpack has unsigned 64 bits, JSON values here have not
    return isinstance(value, float) and math.isfinite(value)


def _stamp_violations(view: View, fields: Fields) -> Iterator[str]:
    if any(type(fields[name]) is not int for name in _STAMP):
        yield "its stamp is not made of integers"
        return
    if not 0 < fields["created_revision"] <= fields["revision"] <= view.revision:
        yield f"its revision {fields['revision']} does not fit the state's {view.revision}"
    if not fields["created_ms"] <= fields["modified_ms"] <= view.time_ms:
        yield "its times do not fit the state's time"


def _versions(fields: Fields) -> Iterator[str]:
    """What is wrong with the former versions of a row that keeps them."""
    try:
        former = [unpack(data) for data in fields.get("history", [])]
        if not all(map(_is_canonical, former, fields.get("history", []))):
            yield "a former version is not canonical"
        numbers = [version["version"] for version in former] + [fields["version"]]
        if numbers != sorted(set(numbers)):
            yield "its versions do not rise"
    except (KeyError, TypeError, ValueError) as error:
        yield f"a former version cannot be read: {error}"


def _described(_view: View, key: str, fields: Fields) -> Iterator[str]:
    yield from _name(key)
    yield from _versions(fields)
    for part in ("spec", "status", "value", "record"):
        try:
            if part in fields and not _is_canonical(unpack(fields[part]), fields[part]):
                yield f"the {part} is not canonical"
        except (TypeError, ValueError) as error:
            yield f"the {part} cannot be read: {error}"


def _secret(_view: View, key: str, fields: Fields) -> Iterator[str]:
    yield from _name(key)
    yield from _versions(fields)
    if type(fields["sealed"]) is not bytes:
        yield "the value is not sealed"


def _named_well(_view: View, key: str, _fields: Fields) -> Iterator[str]:
    yield from _name(key)


def _ingress(view: View, key: str, fields: Fields) -> Iterator[str]:
    yield from _name(key)
    if type(fields["job"]) is not str or view.get("jobs", fields["job"]) is None:
        yield f"its job {fields['job']} does not exist"


def _policy(_view: View, key: str, fields: Fields) -> Iterator[str]:
    yield from _name(key.removeprefix(POLICY_PREFIX))
    if type(fields["rules"]) is not list:
        yield "its rules are no list"


def _role(view: View, key: str, fields: Fields) -> Iterator[str]:
    yield from _name(key.removeprefix(ROLE_PREFIX))
    yield from _named(view, "policy", fields["policies"])


def _token(view: View, key: str, fields: Fields) -> Iterator[str]:
    if not key.removeprefix(TOKEN_PREFIX):
        yield "it has no accessor"
    yield from _named(view, "policy", fields["policies"])
    yield from _named(view, "role", fields.get("roles", []))


def _named(view: View, noun: str, names: object) -> Iterator[str]:
    """What a role or a token names has to exist."""
    if type(names) is not list:
        yield f"what it names as {noun} is no list"
        return
    for name in names:
        if view.get("acl", f"{noun}/{name}") is None:
            yield f"its {noun} {name} does not exist"


def _metrics(_view: View, key: str, fields: Fields) -> Iterator[str]:
    try:
        if not key.startswith(metrics.series_key(fields["series"], fields["labels"])):
            yield "its key does not fit its series and labels"
        samples = metrics.samples_of(key, fields)
    except (TypeError, ValueError) as error:
        yield f"its samples cannot be read: {error}"
        return
    times = [time_ms for time_ms, _ in samples]
    start_ms = metrics.block_start_ms(key)
    if times != sorted(set(times)) or not all(0 <= t - start_ms < metrics.BLOCK_MS for t in times):
        yield "its times do not rise within its block"
    if not times or times[-1] != fields["last_ms"]:
        yield "its last time is not that of its last sample"
    elif fields.get("last", samples[-1][1]) != samples[-1][1]:
        yield "its last value is not that of its last sample"


def _name(name: str) -> Iterator[str]:
    fault = name_fault(name)
    if fault is not None:
        yield f"its name {fault}"


_CHECKS: Final[dict[str, Callable[[View, str, Fields], Iterator[str]]]] = {
    "ingress": _ingress,
    "jobs": _described,
    LOCKS: _named_well,
    "metrics": _metrics,
    "nodes": _named_well,
    "policy": _policy,
    "role": _role,
    "secrets": _secret,
    SETTINGS: _described,
    TASKS: _described,
    "token": _token,
}
