"""The page that lists the machines in the catalogue and their last heartbeats."""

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
    Column("Last seen"),
    Column("Resources", ""),
)


def read(cluster: Cluster, request: Request) -> Page:
    """Load the requested page of machines."""
    result = find(cluster, request, "nodes", has_labels=True)
    model = listed(result, cluster.status["rows"]["nodes"], request.query.get("q", ""))
    return Page("Machines", "list.html", model, watch="nodes/")


def listed(result: Found, total: int, search: str) -> Listing:
    """Build the list of machines, out of `total` machines in the cluster."""
    return Listing(
        "Machines",
        result.describe_total(total, "machine", "machines"),
        _COLUMNS,
        tuple(map(cells, result.items)),
        result.describe_empty(
            "machine", "No machines yet. Register one with heroctl node put -f FILE."
        ),
        search,
        "Name or label",
        "node-  or  hall=a",
        pages=result.pages,
    )


def cells(machine: Mapping[str, Any]) -> tuple[Cell, ...]:
    """Return the table cells for a machine. Its state is unknown until its first heartbeat."""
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
