"""Split items into batches of limited size."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import TypeVar

T = TypeVar("T")


def split_into_batches(
    items: Iterable[T],
    measure_bytes: Callable[[T], int],
    *,
    max_bytes: int,
    max_items: int | None = None,
) -> Iterator[list[T]]:
    """Yield the items in order, in batches within both limits. A larger item is alone."""
    batch: list[T] = []
    batch_bytes = 0
    for item in items:
        size_bytes = measure_bytes(item)
        if batch and (len(batch) == max_items or batch_bytes + size_bytes > max_bytes):
            yield batch
            batch = []
            batch_bytes = 0
        batch.append(item)
        batch_bytes += size_bytes
    if batch:
        yield batch
