"""The ingress page, which lists the routes and whether their jobs are running."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from heroctl_core.client.http_client import path_of

from ..cluster import Cluster
from ..formatting import link
from ..listing import Cell, Column, Found, Listing, find
from ..page import Page, Request
from .jobs import copies

_COLUMNS = (
    Column("Route", ""),
    Column("Reported running"),
    Column("Host and path", ""),
    Column("Target", "less"),
    Column("Changed"),
    Column("By"),
)


def read(cluster: Cluster, request: Request) -> Page:
    """Load the requested page of ingress routes."""
    result = find(cluster, request, "ingress")
    names = {route["job"] for route in result.items}
    jobs = {name: cluster.allowed(path_of("jobs", name)) for name in names}
    model = listed(result, jobs, cluster.status["rows"]["ingress"], request.query.get("q", ""))
    return Page("Ingress", "list.html", model, watch="ingress/")


def listed(result: Found, jobs: Mapping[str, Any], total: int, search: str) -> Listing:
    """Build the list of routes, out of `total` routes in the cluster.

    `jobs` has the target job of each route by name, or None if the user may not see it.
    """
    return Listing(
        "Ingress",
        result.describe_total(total, "route", "routes"),
        _COLUMNS,
        tuple(
            (*cells(route, jobs[route["job"]]), *result.changed(route)) for route in result.items
        ),
        result.describe_empty(
            "route", "No routes yet. Create one with heroctl ingress put -f FILE."
        ),
        search,
        example="shop",
        pages=result.pages,
    )


def cells(route: Mapping[str, Any], job: Mapping[str, Any] | None) -> tuple[Cell, ...]:
    """Return the table cells for an ingress route."""
    scheme = "https" if route.get("tls", True) else "http"
    return (
        Cell(route["name"]),
        Cell(state=copies(job) if job else None),
        Cell(f"{route['host']}{route['path']}", f"{scheme}://"),
        Cell(f"{route['job']}:{route['port']}", href=link("jobs", route["job"]) if job else ""),
    )
