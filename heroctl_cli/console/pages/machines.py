"""The page that lists the machines in the catalogue and their last heartbeats."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from ..cluster import ClusterApi
from ..listing import Cell, Column, DocumentPage, ListPage, build_labels_cell, fetch_list_page
from ..page import ConsolePage, PageRequest, StatusBadge

_COLUMNS = (
    Column("Machine", ""),
    Column("State"),
    Column("Address", ""),
    Column("Labels", "less"),
    Column("Last seen"),
    Column("Resources", ""),
)


def load_machines_page(cluster: ClusterApi, request: PageRequest) -> ConsolePage:
    """Load the requested page of machines."""
    result = fetch_list_page(cluster, request, "nodes", has_labels=True)
    model = build_machine_list(result, cluster.status["rows"]["nodes"], request.query.get("q", ""))
    return ConsolePage("Machines", "list.html", model, watch="nodes/")


def build_machine_list(result: DocumentPage, total: int, search: str) -> ListPage:
    """Build the list of machines, out of `total` machines in the cluster."""
    return ListPage(
        "Machines",
        result.describe_total(total, "machine", "machines"),
        _COLUMNS,
        tuple(map(build_machine_cells, result.items)),
        result.describe_empty(
            "machine", "No machines yet. Register one with heroctl node put -f FILE."
        ),
        search,
        "Name or label",
        "node-  or  hall=a",
        pages=result.pages,
    )


def build_machine_cells(machine: Mapping[str, Any]) -> tuple[Cell, ...]:
    """Return the table cells for a machine. Its state is unknown until its first heartbeat."""
    meta, resources = machine["meta"], machine["resources"]
    state = meta.get("state")
    return (
        Cell(machine["name"]),
        Cell(state=StatusBadge("ok" if state == "ready" else "warn", state or "unknown")),
        Cell(machine["address"]),
        build_labels_cell(machine),
        Cell(muted_prefix="" if state else "never", at=meta.get("seen_at")),
        Cell(", ".join(f"{key} {value}" for key, value in resources.items())),
    )
