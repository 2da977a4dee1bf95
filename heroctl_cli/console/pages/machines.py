"""The machines that the catalogue knows, and when each was heard."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ..cluster import Cluster
from ..listing import Cell, Column, Found, Listing, find, labels
from ..page import Page, Request, State

_COLUMNS = (
    Column("Machine", ""),
    Column("State"),
    Column("Address", ""),
    Column("Labels", "less"),
    Column("Heard"),
    Column("Has", ""),
)


def read(cluster: Cluster, request: Request) -> Page:
    """The page of machines that was asked for."""
    found = find(cluster, request, "nodes", has_labels=True)
    model = listed(found, cluster.status["rows"]["nodes"], request.query.get("q", ""))
    return Page("Machines", "list.html", model, watch="nodes/")


def listed(found: Found, total: int, search: str) -> Listing:
    """The list, of so many machines in all."""
    return Listing(
        "Machines",
        found.describe_total(total, "machine", "machines"),
        _COLUMNS,
        tuple(map(cells, found.items)),
        found.describe_empty("machine", "No machines yet: heroctl node put -f FILE names some."),
        search,
        "Name or label",
        "node-  or  hall=a",
        pages=found.pages,
    )


def cells(machine: Mapping[str, Any]) -> tuple[Cell, ...]:
    """A machine in the list. One that never said that it lives has no state."""
    meta, resources = machine["meta"], machine["resources"]
    state = meta.get("state")
    return (
        Cell(machine["name"]),
        Cell(state=State("ok" if state == "ready" else "warn", state or "unknown")),
        Cell(machine["address"]),
        labels(machine),
        Cell(quiet="" if state else "never", at=meta.get("seen_at")),
        Cell(", ".join(f"{key} {value}" for key, value in resources.items())),
    )
