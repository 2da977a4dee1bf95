"""Building blocks for list pages: summary, search, table cells and pagination."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final, Generic, Literal, TypeVar

from heroctl_core.client.typed_api import Documents
from heroctl_core.responses.resources import DocumentJson, JobJson, NodeJson

from .cluster import ClusterApi, call_if_permitted
from .formatting import build_query_string, format_number
from .page import PageRequest, StatusBadge

PER_PAGE: Final = 25
_SELECTOR_CHARACTERS: Final = frozenset(
    "=!()"
)  # A search with any of these characters is a label selector.

D = TypeVar("D", bound=DocumentJson[Any])


@dataclass(frozen=True, slots=True)
class Cell:
    """A table cell that shows a state, a time, or text with an optional prefix and link."""

    text: str = ""
    muted_prefix: str = ""
    href: str = ""
    state: StatusBadge | None = None
    at: str | None = None


@dataclass(frozen=True, slots=True)
class Column:
    """A table column. `kind` is its CSS class; `less` hides the column on narrow screens."""

    title: str
    kind: Literal["", "nowrap", "less"] = "nowrap"


@dataclass(frozen=True, slots=True)
class Pagination:
    """The position of a page in a list, and links to its neighbors (empty at either end)."""

    label: str = ""
    next: str = ""
    previous: str = ""


@dataclass(frozen=True, slots=True)
class ListPage:
    """The model of a list page.

    Attributes:
        search: The search text, or None if the list cannot be searched.
        choices: The title of each filter, by the value of the `only` query parameter.
        only: The active filter.
        has_labels: Whether each cell repeats its column's title on a phone.
    """

    title: str
    summary: str
    columns: tuple[Column, ...]
    rows: tuple[tuple[Cell, ...], ...]
    empty_text: str
    search: str | None = None
    search_name: str = "Name"
    example: str = ""
    choices: Mapping[str, str] | None = None
    only: str = ""
    pages: Pagination = Pagination()
    has_labels: bool = False


@dataclass(frozen=True, slots=True)
class DocumentPage(Generic[D]):
    """One page of documents and its position in the whole list.

    `authors` maps revisions to their authors, as far as the user may read the audit log.
    """

    items: tuple[D, ...]
    pages: Pagination
    authors: Mapping[str, str]
    sees_all: bool  # False if the user's permissions may hide rows.
    is_filtered: bool  # A search, a filter or a page position leaves rows out.

    def describe_total(self, total: int, one: str, many: str) -> str:
        """Describe how many rows the cluster has, and whether the list may leave some out."""
        count = f"{format_number(total)} {one if total == 1 else many}"
        if self.sees_all or not total:
            return f"{count}."
        return f"{count} in the cluster. The list has only those that you may see."

    def describe_empty(self, noun: str, if_none_exist: str) -> str:
        """Explain why the list has no rows."""
        if self.is_filtered:
            return f"No {noun} matches."
        return if_none_exist if self.sees_all else f"There is no {noun} that you may see."

    def build_modified_cells(self, item: D) -> tuple[Cell, Cell]:
        """Return the cells that show when an item was last modified and by whom."""
        meta = item["meta"]
        return Cell(at=meta["modified_at"]), Cell(self.authors.get(str(meta["revision"]), ""))


def build_labels_cell(item: JobJson | NodeJson) -> Cell:
    return Cell(", ".join(f"{key}={value}" for key, value in item["labels"].items()))


def fetch_list_page(
    cluster: ClusterApi,
    request: PageRequest,
    documents: Documents[D],
    *,
    has_labels: bool = False,
    filters: Mapping[str, object] | None = None,
    list_id: str = "",
) -> DocumentPage[D]:
    """Fetch the requested page of `documents`, ordered by name.

    `filters` are the API query parameters of the filter that the user selected. If a web page shows
    several lists, `list_id` distinguishes them, so that each has its own pagination.
    """
    search = request.query.get("q", "").strip()
    parameters = request.query
    is_selector = has_labels and not _SELECTOR_CHARACTERS.isdisjoint(search)
    api_query = {"selector" if is_selector else "contains": search or None, **(filters or {})}
    is_this_list = parameters.get("of", "") == list_id
    page_cursor = {
        key: parameters[key] for key in ("after", "before") if is_this_list and parameters.get(key)
    }
    # Fetch one extra row to learn whether there is another page.
    query = {**api_query, **page_cursor, "limit": PER_PAGE + 1}
    response = documents.list(query)
    items = tuple(
        response["items"][-PER_PAGE:] if "before" in page_cursor else response["items"][:PER_PAGE]
    )
    next_name = items[-1]["name"] if response["next"] else ""
    first = request.first_position if page_cursor else 1
    last = first + len(items) - 1

    def build_page_link(position: int, **cursor: str) -> str:
        paging = {**cursor, "of": list_id, "from": position} if position > 1 else {}
        return build_query_string(q=search, only=filters and parameters["only"], **paging)

    total = response.get("total")  # Only a user who may see every row gets a total.
    total_suffix = "" if total is None else f" of {format_number(total)}"
    label = (
        f"{format_number(first)}–{format_number(last)}{total_suffix}, by name"
        if items and (first > 1 or next_name)
        else ""
    )
    pages = Pagination(
        label,
        next=build_page_link(last + 1, after=next_name) if next_name else "",
        previous=build_page_link(first - PER_PAGE, before=items[0]["name"] if items else "")
        if page_cursor
        else "",
    )
    sees_all = total is not None or can_see_all_rows(documents)
    return DocumentPage(
        items,
        pages,
        fetch_authors(cluster, items),
        sees_all,
        bool(search or filters or page_cursor),
    )


def can_see_all_rows(documents: Documents[D]) -> bool:
    """Return whether the user may see every document. Only then does a node report a total."""
    page = call_if_permitted(documents.list, {"limit": 1})
    return page is not None and page.get("total") is not None


def fetch_authors(cluster: ClusterApi, items: tuple[D, ...]) -> Mapping[str, str]:
    """Return the author of each item's revision, or nothing without audit log permission."""
    if not items:
        return {}
    revisions = ",".join(str(item["meta"]["revision"]) for item in items)
    response = call_if_permitted(cluster.get_audit_authors, revisions)
    return response["authors"] if response else {}
