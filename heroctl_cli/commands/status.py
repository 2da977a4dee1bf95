"""`heroctl status`: show the cluster's health as seen by one node."""

from __future__ import annotations

from typing import Any

import click

from heroctl_core.client.http_client import build_path
from heroctl_core.errors import ReadOnly

from ..cluster import connection
from ..terminal import output
from . import alert

_FACTS = (
    "cluster",
    "node",
    "mode",
    "role",
    "leader",
    "term",
    "generation",
    "fencing",
    "revision",
    "epoch",
)


@click.command(
    "status", help="Show the cluster's health, members and recovery point, as seen by one node."
)
@click.option(
    "--exit-code", is_flag=True, help="Exit with code 4 if the node does not accept writes."
)
@connection.online
def command(addr: str | None, *, exit_code: bool) -> int:
    with connection.connect(addr) as client:
        status = client.get(build_path("status")).body
    # Print these first, because they may explain a missing quorum, as a full disk does.
    for warning in status["warnings"]:
        output.warn(warning)
    if not status["has_quorum"]:
        age = "" if status["age_s"] is None else f", {status['age_s']:.1f} s old"
        reason = "this node is still starting" if status["mode"] == "STARTING" else "no quorum"
        output.warn(
            f"{reason}: mode is {status['mode']} since {status['mode_since']};"
            f" showing the local state of {status['node']}{age}"
        )
    output.emit(status, text=lambda: _print_status(status))
    return ReadOnly.exit_code if exit_code and not status["is_ready"] else 0


def _print_status(status: dict[str, Any]) -> None:
    width = max(len(fact) for fact in _FACTS)
    for fact in _FACTS:
        output.line(f"{fact:<{width}}  {output.cell(status[fact])}")
    output.line()
    # Older nodes may send neither.
    if recovery_point := status.get("exposure") or status.get("recovery_point"):
        output.line(f"{recovery_point['text']}\n")
    members(status)
    if status.get("alerts"):  # Older nodes do not send this field.
        output.line()
    alert.tell(status.get("alerts", []))


def members(status: dict[str, Any]) -> None:
    """Print the table of cluster members."""
    output.table(
        ["MEMBER", "ADDRESS", "ROLE", "CONNECTED", "ID"],
        [
            [
                member["name"],
                member["address"],
                "leader" if member["is_leader"] else member["role"],
                member["is_connected"],
                member["member_id"],
            ]
            for member in status["members"]
        ],
    )
