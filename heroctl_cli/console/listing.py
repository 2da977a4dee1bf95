"""What all lists share: a sentence, a search, rows of cells, and the way to the next page."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Literal

from heroctl_core.client.http_client import path_of

from .cluster import Cluster
from .formatting import number, query
from .page import Request, State

PER_PAGE: Final = 25
_OTHERS: Final = frozenset("=!()")  # a selector has one of them, a name that is looked for none


@dataclass(frozen=True, slots=True)
class Cell:
    """One cell: a text, with something quiet before it, perhaps a link; or a state; or a time."""

    text: str = ""
    quiet: str = ""
    href: str = ""
    state: State | None = None
    at: str | None = None


@dataclass(frozen=True, slots=True)
class Column:
    """A heading. `kind`: how its cells are laid out, as a class of the style sheet; `less` is left
    out where there is little room."""

    title: str
    kind: Literal["", "nowrap", "less"] = "nowrap"


@dataclass(frozen=True, slots=True)
class Pages:
    """Where this page stands. `next`, `back`: links, or empty at an end."""

    words: str = ""
    next: str = ""
    back: str = ""


@dataclass(frozen=True, slots=True)
class Listing:
    """A list of one kind. `search`: what was looked for, None where one cannot search. `choices`:
    narrower lists by what `only` is in their address, with their names; `only`: the one shown."""

    title: str
    answer: str
    columns: tuple[Column, ...]
    rows: tuple[tuple[Cell, ...], ...]
    none: str
    search: str | None = None
    search_name: str = "Name"
    example: str = ""
    choices: Mapping[str, str] | None = None
    only: str = ""
    pages: Pages = Pages()


@dataclass(frozen=True, slots=True)
class Found:
    """A page of documents, and its place in the whole list. `authors`: who wrote each revision, as
    far as this user may know."""

    items: tuple[Mapping[str, Any], ...]
    pages: Pages
    authors: Mapping[str, str]
    sees_all: bool  # False if the user's permissions may hide rows.
    is_filtered: bool  # A search, a filter or a page position leaves rows out.

    def describe_total(self, total: int, one: str, many: str) -> str:
        """Say how many rows the cluster has, and whether the list may leave some out."""
        count = f"{number(total)} {one if total == 1 else many}"
        if self.sees_all or not total:
            return f"{count}."
        return f"{count} in the cluster. The list has only those that you may see."

    def describe_empty(self, noun: str, if_none_exist: str) -> str:
        """Say why the list has no rows."""
        if self.is_filtered:
            return f"No {noun} fits."
        return if_none_exist if self.sees_all else f"There is no {noun} that you may see."

    def changed(self, item: Mapping[str, Any]) -> tuple[Cell, Cell]:
        """When it was written, and by whom."""
        meta = item["meta"]
        return Cell(at=meta["modified_at"]), Cell(self.authors.get(str(meta["revision"]), ""))


def labels(item: Mapping[str, Any]) -> Cell:
    """The labels of a document."""
    return Cell(", ".join(f"{key}={value}" for key, value in item["labels"].items()))


def find(
    cluster: Cluster,
    request: Request,
    *parts: str,
    has_labels: bool = False,
    narrowed: Mapping[str, object] | None = None,
    place_of: str = "",
) -> Found:
    """The page that was asked for of what is at the API path of `parts`, by name. `narrowed`: what
    `only` in the address means to the node; `place_of`: which list the address turns, where a page
    has several."""
    asked, given = request.query.get("q", "").strip(), request.query
    is_selector = has_labels and not _OTHERS.isdisjoint(asked)
    wanted = {"selector" if is_selector else "prefix": asked or None, **(narrowed or {})}
    is_meant = given.get("of", "") == place_of
    place = {key: given[key] for key in ("after", "before") if is_meant and given.get(key)}
    # One more than is shown says whether there is another page.
    found = cluster.get(path_of(*parts), {**wanted, **place, "limit": PER_PAGE + 1})
    items = tuple(found["items"][-PER_PAGE:] if "before" in place else found["items"][:PER_PAGE])
    following = items[-1]["name"] if found["next"] else ""
    first = request.first if place else 1
    last = first + len(items) - 1

    def to(number_of: int, **at: str) -> str:
        """The page that begins at that place."""
        ahead = {**at, "of": place_of, "from": number_of} if number_of > 1 else {}
        return query(q=asked, only=narrowed and given["only"], **ahead)

    total = found.get("total")  # an older node does not tell it
    of = "" if total is None else f" of {number(total)}"
    words = (
        f"{number(first)}–{number(last)}{of}, by name" if items and (first > 1 or following) else ""
    )
    pages = Pages(
        words,
        next=to(last + 1, after=following) if following else "",
        back=to(first - PER_PAGE, before=items[0]["name"] if items else "") if place else "",
    )
    sees_all = total is not None or cluster.sees_all(*parts)
    return Found(items, pages, authors(cluster, items), sees_all, bool(asked or narrowed or place))


def authors(cluster: Cluster, items: tuple[Mapping[str, Any], ...]) -> Mapping[str, str]:
    """Revision → who wrote it; nothing for who may not read the audit log."""
    if not items:
        return {}
    revisions = ",".join(str(item["meta"]["revision"]) for item in items)
    answer = cluster.allowed(path_of("audit", "authors"), {"revisions": revisions}, of_node=True)
    return answer["authors"] if answer else {}
