"""Values that have broken, or could break, code that trusts its input."""

from __future__ import annotations

from typing import Any


def nested(depth: int, key: str | None = None) -> Any:
    """Return `depth` lists inside each other, or maps if there is a `key`."""
    value: Any = [] if key is None else {}
    for _ in range(depth - 1):
        value = [value] if key is None else {key: value}
    return value
