"""The pages that list secrets and show their history. They never show a secret's value."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from heroctl_core.client.http_client import path_of

from ..cluster import Cluster
from ..formatting import link
from ..listing import Cell, Column, Found, Listing, find
from ..page import Page, Request
from ..versions import Version, Writers, revert, versions, writers

_COLUMNS = (
    Column("Secret", ""),
    Column("Version", "less"),
    Column("Metadata", "less"),
    Column("Changed"),
    Column("By"),
)


@dataclass(frozen=True, slots=True)
class Secret:
    """The model of a secret's detail page."""

    name: str
    versions: tuple[Version, ...]
    metadata: Mapping[str, str]
    writers: Writers | None


def read(cluster: Cluster, request: Request) -> Page:
    """Load the requested page of secrets."""
    result = find(cluster, request, "secrets")
    model = listed(result, cluster.status["rows"]["secrets"], request.query.get("q", ""))
    return Page("Secrets", "list.html", model, watch="secrets/")


def read_one(cluster: Cluster, request: Request) -> Page:
    """Load the detail page of the secret named in the request."""
    history = cluster.get(path_of("secret-history", request.name))["items"]
    metadata = history[0].get("metadata") or {}
    allowed_writers = writers(cluster, "secret", request.name)
    model = Secret(request.name, versions(history), metadata, allowed_writers)
    return Page(request.name, "secret.html", model, watch=f"secrets/{request.name}")


def act(cluster: Cluster, request: Request) -> None:
    """Revert the secret to the version selected in the form."""
    revert(cluster, request, "secret")


def listed(result: Found, total: int, search: str) -> Listing:
    """Build the list of secrets, out of `total` secrets in the cluster."""
    return Listing(
        "Secrets",
        f"{result.describe_total(total, 'secret', 'secrets')} Values are never shown.",
        _COLUMNS,
        tuple((*cells(secret), *result.changed(secret)) for secret in result.items),
        result.describe_empty(
            "secret", "No secrets yet. Create one with heroctl secret put -f FILE."
        ),
        search,
        example="pay-",
        pages=result.pages,
    )


def cells(secret: Mapping[str, Any]) -> tuple[Cell, ...]:
    """Return the table cells for a secret."""
    metadata = secret.get("metadata") or {}
    return (
        Cell(secret["name"], href=link("secrets", secret["name"])),
        Cell(str(secret["meta"]["version"])),
        Cell(", ".join(f"{key}={value}" for key, value in metadata.items())),
    )
