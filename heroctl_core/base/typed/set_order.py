"""Give the items of a set an order that is the same in every process.

The order of iteration depends on hashes, which Python randomizes for each process.
"""

from __future__ import annotations

from dataclasses import fields, is_dataclass
from enum import Enum
from typing import Any


def sort_set(items: set[Any] | frozenset[Any]) -> list[Any]:
    """Return the items in an order that depends only on their values, whatever their types are."""
    return sorted(items, key=_describe)


def _describe(value: Any) -> str:
    """Return a text like `repr`, but with sorted sets and with the fields that `repr` may omit."""
    if isinstance(value, Enum):
        parts = [_describe(value.value)]
    elif isinstance(value, set | frozenset):
        parts = sorted(map(_describe, value))
    elif isinstance(value, tuple | list):
        parts = list(map(_describe, value))
    elif is_dataclass(value):
        names = [each.name for each in fields(value) if each.init or each.compare]
        parts = [_describe(getattr(value, name, None)) for name in names]
    elif hasattr(type(value), "model_fields"):
        parts = [_describe(getattr(value, name)) for name in type(value).model_fields]
    else:
        return ascii(value)  # What `repr` escapes depends on the version of Unicode.
    return f"{type(value).__name__}({','.join(parts)})"
