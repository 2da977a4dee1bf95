"""Fetch resource lists page by page, so that only one page has to be in memory."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import chain
from typing import TypeVar

from heroctl_core.client.typed_api import Documents

T = TypeVar("T")


def fetch_pages(
    documents: Documents[T], *, prefix: str = "", query: Mapping[str, str] | None = None
) -> Iterator[list[T]]:
    """Yield pages of the documents that match the query, sorted by name."""
    parameters = {"prefix": prefix or None, **(query or {})}
    while True:
        page = documents.list(parameters)
        yield page["items"]
        if page["next"] is None:
            return
        parameters["after"] = page["next"]


def fetch_all_items(documents: Documents[T]) -> list[T]:
    """Return all documents of one kind, as a single list."""
    return list(chain.from_iterable(fetch_pages(documents)))
