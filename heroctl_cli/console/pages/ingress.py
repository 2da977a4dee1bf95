"""The routes from the outside to jobs, and whether those run."""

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
    Column("To", "less"),
    Column("Changed"),
    Column("By"),
)


def read(cluster: Cluster, request: Request) -> Page:
    """The page of routes that was asked for."""
    found = find(cluster, request, "ingress")
    names = {route["job"] for route in found.items}
    jobs = {name: cluster.allowed(path_of("jobs", name)) for name in names}
    model = listed(found, jobs, cluster.status["rows"]["ingress"], request.query.get("q", ""))
    return Page("Ingress", "list.html", model, watch="ingress/")


def listed(found: Found, jobs: Mapping[str, Any], total: int, search: str) -> Listing:
    """The list, of so many routes in all. `jobs`: those to which these lead, None for one that this
    user may not see."""
    return Listing(
        "Ingress",
        found.describe_total(total, "route", "routes"),
        _COLUMNS,
        tuple((*cells(route, jobs[route["job"]]), *found.changed(route)) for route in found.items),
        found.describe_empty("route", "No routes yet: heroctl ingress put -f FILE makes some."),
        search,
        example="shop",
        pages=found.pages,
    )


def cells(route: Mapping[str, Any], job: Mapping[str, Any] | None) -> tuple[Cell, ...]:
    """A route in the list."""
    scheme = "https" if route.get("tls", True) else "http"
    return (
        Cell(route["name"]),
        Cell(state=copies(job) if job else None),
        Cell(f"{route['host']}{route['path']}", f"{scheme}://"),
        Cell(f"{route['job']}:{route['port']}", href=link("jobs", route["job"]) if job else ""),
    )
