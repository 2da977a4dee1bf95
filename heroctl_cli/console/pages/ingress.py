"""The ingress page, which lists the routes and whether their jobs are running."""

from __future__ import annotations

from collections.abc import Mapping

from heroctl_core.responses.resources import IngressJson, JobJson

from ..cluster import ClusterApi, call_if_permitted
from ..formatting import build_detail_url
from ..listing import Cell, Column, DocumentPage, ListPage, fetch_list_page
from ..page import ConsolePage, PageRequest
from .jobs import build_replica_badge

_COLUMNS = (
    Column("Route", ""),
    Column("Reported running"),
    Column("Host and path", ""),
    Column("Target", "less"),
    Column("Changed"),
    Column("By", ""),
)


def load_ingress_page(cluster: ClusterApi, request: PageRequest) -> ConsolePage:
    """Load the requested page of ingress routes."""
    result = fetch_list_page(cluster, request, cluster.ingress)
    names = {route["job"] for route in result.items}
    jobs = {name: call_if_permitted(cluster.jobs.get, name) for name in names}
    model = build_route_list(
        result, jobs, cluster.status["rows"]["ingress"], request.query.get("q", "")
    )
    return ConsolePage("Ingress", "list.html", model, watch="ingress/")


def build_route_list(
    result: DocumentPage[IngressJson], jobs: Mapping[str, JobJson | None], total: int, search: str
) -> ListPage:
    """Build the list of routes, out of `total` routes in the cluster.

    `jobs` has the target job of each route by name, or None if the user may not see it.
    """
    return ListPage(
        "Ingress",
        result.describe_total(total, "route", "routes"),
        _COLUMNS,
        tuple(
            (*build_route_cells(route, jobs[route["job"]]), *result.build_modified_cells(route))
            for route in result.items
        ),
        result.describe_empty(
            "route", "No routes yet. Create one with heroctl ingress put -f FILE."
        ),
        search,
        example="shop",
        pages=result.pages,
    )


def build_route_cells(route: IngressJson, job: JobJson | None) -> tuple[Cell, ...]:
    """Return the table cells for an ingress route."""
    scheme = "https" if route["tls"] else "http"
    return (
        Cell(route["name"]),
        Cell(state=build_replica_badge(job) if job else None),
        Cell(f"{route['host']}{route['path']}", f"{scheme}://"),
        Cell(
            f"{route['job']}:{route['port']}",
            href=build_detail_url("jobs", route["job"]) if job else "",
        ),
    )
