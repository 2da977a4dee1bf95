"""The pages that list secrets and show their history. They never show a secret's value."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from heroctl_core import Client
from heroctl_core.responses.resources import SecretJson

from ..cluster import ClusterApi
from ..formatting import build_detail_url
from ..listing import Cell, Column, DocumentPage, ListPage, fetch_list_page
from ..page import ConsolePage, PageRequest
from ..versions import (
    PermittedWriters,
    VersionEntry,
    build_version_entries,
    fetch_permitted_writers,
    revert_to_version,
)

_COLUMNS = (
    Column("Secret", ""),
    Column("Version", "less"),
    Column("Metadata", "less"),
    Column("Changed"),
    Column("By", ""),
)


@dataclass(frozen=True, slots=True)
class SecretPage:
    """The model of a secret's detail page."""

    name: str
    versions: tuple[VersionEntry, ...]
    metadata: Mapping[str, str]
    writers: PermittedWriters | None


def load_secrets_page(cluster: ClusterApi, request: PageRequest) -> ConsolePage:
    result = fetch_list_page(cluster, request, cluster.secrets)
    model = build_secret_list(result, cluster.status["rows"]["secrets"], request.query.get("q", ""))
    return ConsolePage("Secrets", "list.html", model, watch="secrets/")


def load_secret_page(cluster: ClusterApi, request: PageRequest) -> ConsolePage:
    history = cluster.secrets.get_history(request.name)["items"]
    metadata = history[0]["metadata"]
    allowed_writers = fetch_permitted_writers(cluster, "secret", request.name)
    model = SecretPage(request.name, build_version_entries(history), metadata, allowed_writers)
    return ConsolePage(request.name, "secret.html", model, watch=f"secrets/{request.name}")


def revert_secret(client: Client, request: PageRequest) -> str:
    return revert_to_version(client.secrets, request)


def build_secret_list(result: DocumentPage[SecretJson], total: int, search: str) -> ListPage:
    """Build the list of secrets, out of `total` secrets in the cluster."""
    return ListPage(
        "Secrets",
        f"{result.describe_total(total, 'secret', 'secrets')} Values are never shown.",
        _COLUMNS,
        tuple(
            (*build_secret_cells(secret), *result.build_modified_cells(secret))
            for secret in result.items
        ),
        result.describe_empty(
            "secret", "No secrets yet. Create one with heroctl secret put -f FILE."
        ),
        search,
        example="pay-",
        pages=result.pages,
    )


def build_secret_cells(secret: SecretJson) -> tuple[Cell, ...]:
    return (
        Cell(secret["name"], href=build_detail_url("secrets", secret["name"])),
        Cell(str(secret["meta"]["version"])),
        Cell(", ".join(f"{key}={value}" for key, value in secret["metadata"].items())),
    )
