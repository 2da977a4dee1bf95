"""Track the listings that this process is running, so that a node can show and await them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

# The destination and the number of objects of each listing. Only its own thread changes an entry.
_RUNNING: Final[dict[object, tuple[str, int]]] = {}
_RESPONSES: Final = Counter[str]()  # A lost update is harmless, because only a rise matters.


def record_response(destination: str) -> None:
    _RESPONSES[destination] += 1


def count_responses(destination: str) -> int:
    """Return a number that rises while this process gets responses from a destination."""
    return _RESPONSES[destination]


@contextmanager
def track_listing(destination: str) -> Iterator[Callable[[int], None]]:
    """Register a listing, and yield a function that receives its number of objects so far."""
    key = object()

    def update(objects: int) -> None:
        _RUNNING[key] = destination, objects

    try:
        yield update
    finally:
        _RUNNING.pop(key, None)


def count_listed_objects() -> dict[str, int]:
    """Return the number of objects in the longest running listing of each destination."""
    return dict(sorted(_RUNNING.copy().values()))


def describe_listing(destination: str, objects: int) -> str:
    """Return the progress of a listing as a line for the operator."""
    return f"listing {destination}: {objects:,} objects so far"
