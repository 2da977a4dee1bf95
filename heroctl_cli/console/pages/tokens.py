"""The page that lists access tokens. It never shows a token's secret."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from heroctl_core.responses.resources import TokenJson

from ..cluster import ClusterApi
from ..formatting import format_time
from ..listing import Cell, Column, ListPage, can_see_all_rows, fetch_list_page
from ..page import ConsolePage, PageRequest, StatusBadge
from .access import is_expired

_COLUMNS: Final = (
    Column("Token", ""),
    Column("Expires"),
    Column("Policies and roles", ""),
    Column("Changed"),
    Column("By", ""),
)


def load_tokens_page(cluster: ClusterApi, request: PageRequest) -> ConsolePage:
    """Load the requested page of tokens."""
    result = fetch_list_page(cluster, request, cluster.tokens)
    # Nodes never count tokens, but one permission covers policies and tokens.
    result = replace(result, sees_all=can_see_all_rows(cluster.policies))
    scope = "" if result.sees_all else " The list has only those that you may see."
    model = ListPage(
        "Tokens",
        f"Tokens authenticate clients. Their secrets are never shown.{scope}",
        _COLUMNS,
        tuple(
            (*_build_cells(token, request.now_ms), *result.build_modified_cells(token))
            for token in result.items
        ),
        result.describe_empty("token", "No tokens yet. Create one with heroctl acl bootstrap."),
        request.query.get("q", ""),
        example="ci",
        pages=result.pages,
        has_labels=True,
    )
    return ConsolePage("Tokens", "list.html", model, watch="acl/")


def _build_cells(token: TokenJson, now_ms: int) -> tuple[Cell, ...]:
    expiry = Cell(muted_prefix="never", at=token["expires"])
    if token["expires"] and is_expired(token, now_ms):
        expiry = Cell(state=StatusBadge("warn", f"expired {format_time(token['expires'], now_ms)}"))
    grants = (*token["policies"], *(f"role {name}" for name in token["roles"]))
    return Cell(token["name"]), expiry, Cell(", ".join(grants))
