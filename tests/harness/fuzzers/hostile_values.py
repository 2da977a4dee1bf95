"""Values that have broken, or could break, code that trusts its input."""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Iterator
from enum import IntEnum, StrEnum
from typing import Any

from heroctl_core import limits

Path = tuple[int | str, ...]


def make_nested(depth: int, key: str | None = None) -> Any:
    """Return `depth` lists inside each other, or maps if there is a `key`."""
    value: Any = [] if key is None else {}
    for _ in range(depth - 1):
        value = [value] if key is None else {key: value}
    return value


class Color(StrEnum):
    RED = "red"


class Level(IntEnum):
    HIGH = 80


def _make_cyclic_list() -> list[Any]:
    value: list[Any] = []
    value.append(value)
    return value


# Keyed by a description, because several of them cannot be printed. A log can hold these.
ENCODABLE: dict[str, Any] = {
    "none": None,
    "true": True,
    "zero": 0,
    "negative": -1,
    "smallest integer": -(2**63),
    "largest integer": 2**63 - 1,
    "unsigned integer": 2**64 - 1,
    "fraction": 1.5,
    "largest float": 1.7e308,
    "nan": math.nan,
    "infinity": math.inf,
    "empty text": "",
    "control characters": "a\0\n",
    "longest name": "n" * limits.NAME_BYTES,
    "overlong name": "n" * (limits.NAME_BYTES + 1),
    "long text": "x" * 20_000,
    "empty bytes": b"",
    "invalid msgpack": b"\xc1",
    "empty list": [],
    "list of lists": [[], [[]]],
    "empty map": {},
    "bytes key": {b"key": 1},
    "deepest value": make_nested(limits.NESTING),
    "too deep value": make_nested(limits.NESTING + 1),
    "deep list": make_nested(1000),
    "deep map": make_nested(1000, "a"),
}
HOSTILE: dict[str, Any] = ENCODABLE | {
    "65 bits": 2**64,
    "below 64 bits": -(2**63) - 1,
    "unprintable integer": 10**5000,
    "lone surrogate": "a\udc80",
    "surrogate key": {"\ud800": "a"},
    "integer key": {1: "a"},
    "unprintable key": {10**5000: "a"},
    "long key": {"k" * 20_000: math.nan},
    "text beyond an entry": "x" * limits.ENTRY_BYTES,
    "deeper list": make_nested(5000),
    "deep ordered map": OrderedDict(a=make_nested(5000)),
    "cyclic list": _make_cyclic_list(),
    "tuple": (1, 2),
    "set": {"a"},
    "text enum": Color.RED,
    "integer enum": Level.HIGH,
    "byte array": bytearray(b"\x80"),
    "object": object(),
}


def iter_paths(value: Any) -> Iterator[Path]:
    """Yield the position of every item inside a shallow value, at any level."""
    if isinstance(value, dict | list):
        for key, item in value.items() if isinstance(value, dict) else enumerate(value):
            yield (key,)
            yield from ((key, *path) for path in iter_paths(item))


def replace_at(value: Any, path: Path, replacement: Any) -> Any:
    """Return a copy of `value` with `replacement` at `path`."""
    if not path:
        return replacement
    copy = value.copy()
    copy[path[0]] = replace_at(value[path[0]], path[1:], replacement)
    return copy
