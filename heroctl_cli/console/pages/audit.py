"""Who did what, the newest first."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from heroctl_core import limits
from heroctl_core.client.http_client import path_of

from ...commands.audit import briefly
from ..cluster import Cluster
from ..formatting import link, number, query
from ..listing import PER_PAGE, Cell, Column, Listing, Pages
from ..page import Page, Request, State

_WITH_PAGE = ("job", "secret")
_COLUMNS = (
    Column("At"),
    Column("Who", ""),
    Column("What", ""),
    Column("From", "less"),
    Column("Result"),
)


def read(cluster: Cluster, request: Request) -> Page:
    """The newest records, or as many from the one at the place `from` on."""
    first, only = request.first, request.query.get("only", "")
    search = request.query.get("q", "").strip()
    most = min(first + PER_PAGE, limits.AUDIT_ROWS)
    asked = {"limit": most, "rights": only == "rights", "contains": search or None}
    found = cluster.get(path_of("audit"), asked)["items"]
    return Page("Audit log", "list.html", listed(found[::-1], first, search, only))


def listed(
    records: Sequence[Mapping[str, Any]], first: int, search: str = "", only: str = ""
) -> Listing:
    """The list from the place `first` on, of records with the newest first."""
    shown = records[first - 1 : first - 1 + PER_PAGE]
    last = first - 1 + len(shown)

    def to(place: int) -> str:
        return query(q=search, only=only, **({"from": place} if place > 1 else {}))

    return Listing(
        "Audit log",
        "Who wrote what, newest first.",
        _COLUMNS,
        tuple(map(cells, shown)),
        "No record fits." if search or only or first > 1 else "No record yet.",
        search,
        "Who or what",
        "ana  or  job web",
        choices={"": "Everything", "rights": "Rights, snapshots and restores"},
        only=only,
        pages=Pages(
            f"{number(first)}–{number(last)}, newest first" if shown else "",
            next=to(last + 1) if len(records) > last else "",
            back=to(first - PER_PAGE) if first > 1 else "",
        ),
    )


def what(record: Mapping[str, Any]) -> Cell:
    """What was done, with a link to the one thing that was written and has a page."""
    told = briefly(record["what"])
    verb, kind, name = (*told[0].split(" ", 2), "", "")[:3] if told else ("", "", "")
    if len(told) > 1 or verb != "put" or kind not in _WITH_PAGE:
        return Cell(", ".join(told))
    return Cell(f"{kind} {name}", f"{verb} ", link(f"{kind}s", name))


def cells(record: Mapping[str, Any]) -> tuple[Cell, ...]:
    """A record in the list."""
    is_applied = record["result"] == "applied"
    return (
        Cell(at=record["time"]),
        Cell(record["actor"]),
        what(record),
        Cell(record["source"]),
        Cell(state=State("ok" if is_applied else "warn", record["result"])),
    )
