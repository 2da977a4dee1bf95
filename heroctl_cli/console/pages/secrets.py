"""Secrets: which there are and who changed them, never their values."""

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
    """One secret: its versions, and its metadata."""

    name: str
    versions: tuple[Version, ...]
    metadata: Mapping[str, str]
    writers: Writers | None


def read(cluster: Cluster, request: Request) -> Page:
    """The page of secrets that was asked for."""
    found = find(cluster, request, "secrets")
    model = listed(found, cluster.status["rows"]["secrets"], request.query.get("q", ""))
    return Page("Secrets", "list.html", model, watch="secrets/")


def read_one(cluster: Cluster, request: Request) -> Page:
    """The page about the secret of that name."""
    history = cluster.get(path_of("secret-history", request.name))["items"]
    said = history[0].get("metadata") or {}
    may_write = writers(cluster, "secret", request.name)
    model = Secret(request.name, versions(history), said, may_write)
    return Page(request.name, "secret.html", model, watch=f"secrets/{request.name}")


def act(cluster: Cluster, request: Request) -> None:
    """Goes back to the version that was chosen."""
    revert(cluster, request, "secret")


def listed(found: Found, total: int, search: str) -> Listing:
    """The list, of so many secrets in all."""
    return Listing(
        "Secrets",
        f"{found.describe_total(total, 'secret', 'secrets')} No page shows a value.",
        _COLUMNS,
        tuple((*cells(secret), *found.changed(secret)) for secret in found.items),
        found.describe_empty("secret", "No secrets yet: heroctl secret put -f FILE makes some."),
        search,
        example="pay-",
        pages=found.pages,
    )


def cells(secret: Mapping[str, Any]) -> tuple[Cell, ...]:
    """A secret in the list."""
    said = secret.get("metadata") or {}
    return (
        Cell(secret["name"], href=link("secrets", secret["name"])),
        Cell(str(secret["meta"]["version"])),
        Cell(", ".join(f"{key}={value}" for key, value in said.items())),
    )
