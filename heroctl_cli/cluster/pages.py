"""Fetch resource lists page by page, so that only one page has to be in memory."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Any

from heroctl_core import Client

from ..documents.reading import get_collection_path
from .connection import read_with_stale_fallback


def fetch_pages(
    client: Client, kind: str, *, prefix: str = "", query: Mapping[str, str] | None = None
) -> Iterator[list[dict[str, Any]]]:
    """Yield pages of the resources of `kind` that match the query, sorted by name.

    Without a quorum, the remaining pages are stale reads, and the warning is printed only once.
    """
    parameters = {"prefix": prefix or None, **(query or {})}
    while True:
        response = read_with_stale_fallback(client, get_collection_path(kind), parameters)
        yield response.body["items"]
        parameters["after"] = response.body["next"]
        if parameters["after"] is None:
            return
        if response.age_s is not None:
            parameters["consistency"] = "stale"


def fetch_all_items(
    client: Client, kind: str, *, prefix: str = "", query: Mapping[str, str] | None = None
) -> list[dict[str, Any]]:
    """Return all resources of `kind` that match the query, as a single list."""
    return list(chain.from_iterable(fetch_pages(client, kind, prefix=prefix, query=query)))
