"""`heroctl status`: show the cluster's health as seen by one node."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

import click

from heroctl_core.base.formatting import format_count, format_latency
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import ReadOnly
from heroctl_core.released_messages import UNCONFIRMED
from heroctl_core.responses.cluster import CONFLICT_ALERTS

from ..cluster import connection, quorum
from ..cluster.joining import JOIN_ALERT, describe_recent_joins, is_waiting_to_join
from ..cluster.lock_pause import describe_lock_pause
from ..cluster.sizes import describe_needed_memory, describe_state_size
from ..terminal import output
from . import alert

if TYPE_CHECKING:
    from heroctl_core.responses.cluster import ActiveAlertJson, MemberJson, StatusJson

_FIELDS: Final = ("cluster", "node", "mode", "role", "leader", "fencing", "revision")
_VERBOSE_FIELDS: Final = ("term", "generation", "epoch")
_LABEL_WIDTH: Final = len("recovery point")


@click.command(
    "status", help="Show the cluster's health, members and recovery point, as seen by one node."
)
@click.option(
    "--exit-code", is_flag=True, help="Exit with code 4 if the node does not accept writes."
)
@click.option("--verbose", is_flag=True, help="Also show the Raft term, generation and epoch.")
@connection.add_connection_options
def show_status(addr: str | None, *, exit_code: bool, verbose: bool) -> int:
    with connection.connect(addr) as client:
        status = TypedApi(client).get_status()
    if output.get_settings().output_format != "table":
        for warning in filter(None, [*status["warnings"], quorum.describe_missing_quorum(status)]):
            output.warn(warning)
    output.print_result(status, text=lambda: _print_status(status, verbose=verbose))
    return ReadOnly.exit_code if exit_code and not status["is_ready"] else 0


def _list_problems(status: StatusJson) -> tuple[list[str], list[ActiveAlertJson]]:
    """Return the warnings and the alerts to print, with each problem only once."""
    warnings = quorum.merge_unreachable_warnings(status)
    alerts = [each.copy() for each in status.get("alerts", ()) if _is_worth_showing(each, status)]
    hold = next((text for text in warnings if text.startswith(UNCONFIRMED)), None)
    for active in alerts:
        if hold and active["name"] == "backup_blocked":  # The warning has more specific advice.
            active["action"] = hold
            warnings.remove(hold)
    return warnings, alerts


def _is_worth_showing(active: ActiveAlertJson, status: StatusJson) -> bool:
    """Check whether an alert adds to the status, which is some seconds newer than the alerts."""
    if active["name"] == "read_only":
        return not status["is_ready"]
    if active["name"] == "backup_blocked":
        return status["fencing"] != "serving"
    if active["name"] == "member_missing":
        missing = [member["name"] for member in status["members"] if not member["is_connected"]]
        return active["subject"] in missing and not quorum.is_majority_missing(status)
    return active["name"] != JOIN_ALERT  # The operator has almost always caused a join.


def _describe_cluster_health(status: StatusJson) -> str:
    """Summarize whether the node accepts writes, and count its alerts and warnings."""
    warnings, alerts = _list_problems(status)
    counts = {"alert": len(alerts), "warning": len(warnings)}
    problems = " and ".join(format_count(count, noun) for noun, count in counts.items() if count)
    if is_waiting_to_join(status):
        health = "not a member yet"
    elif status["mode"] == "STARTING":
        health = "starting"
    elif status["fencing"] == "contested":
        health = "read-only (split-brain conflict)"
    elif not status["has_quorum"]:
        health = "read-only (no quorum)"
    elif not status["is_ready"]:
        health = "not accepting writes"
    elif status["mode"] == "DEGRADED":
        health = "degraded (a voter is missing)"
    else:
        health = "accepting writes" if problems else "healthy"
    return f"{health}, with {problems}" if problems else health


def _describe_member_connectivity(members: list[MemberJson]) -> str:
    """Count the connected members, and name those that are not connected."""
    missing = [member["name"] for member in members if not member["is_connected"]]
    summary = f"{len(members) - len(missing)} of {len(members)} connected"
    return f"{summary} (missing: {', '.join(missing)})" if missing else summary


def _describe_recovery_point(status: StatusJson) -> str:
    for active in status.get("alerts", ()):
        if active["name"] in CONFLICT_ALERTS:
            return f"unknown until the alert {active['name']} is resolved"
    point = status.get("exposure") or status.get("recovery_point")
    return point["text"] if point else "unknown"


def _print_aligned_fields(fields: dict[str, Any]) -> None:
    for label, value in fields.items():
        output.print_prose(output.format_cell(value), label=f"{label:<{_LABEL_WIDTH}}  ")
    output.print_line()


def _print_status(status: StatusJson, *, verbose: bool) -> None:
    members = status["members"]
    summary = {
        "health": _describe_cluster_health(status),
        "members": _describe_member_connectivity(members) if members else None,
        "recovery point": _describe_recovery_point(status),
    }
    if joins := describe_recent_joins(status.get("alerts", ()), time.time()):
        summary["new members"] = joins
    _print_aligned_fields(summary)
    _print_problems(status)
    details: dict[str, Any] = {name: status[name] for name in _VERBOSE_FIELDS} if verbose else {}
    details["state size"] = describe_state_size(status)
    details["memory needed"] = describe_needed_memory(status)
    if lock_pause := describe_lock_pause(status):
        details["locks"] = lock_pause
    _print_aligned_fields({**{name: status[name] for name in _FIELDS}, **details})
    _print_members(status)


def _print_problems(status: StatusJson) -> None:
    """Print the causes, then their effects, then what to do. Only alerts go to stdout."""
    warnings, alerts = _list_problems(status)
    advice = []
    if quorum.is_majority_missing(status):
        advice = quorum.advise_on_missing_majority(status)
    elif effect := quorum.describe_missing_quorum(status):
        warnings.append(effect)
    for warning in warnings:
        output.warn(warning)
    alert.print_alerts(alerts)
    for line in advice:
        output.print_prose(line, err=True)
    if alerts or ((warnings or advice) and output.is_all_on_screen()):
        output.print_line()


def _print_members(status: StatusJson) -> None:
    output.print_table(
        ["MEMBER", "ADDRESS", "ROLE", "CONNECTED", "ID", "DISK SYNC", "ROUND TRIP"],
        [
            [
                member["name"],
                member["address"],
                "leader" if member["is_leader"] else member["role"],
                member["is_connected"],
                member["member_id"],
                format_latency(member.get("sync_s")),
                None
                if member["member_id"] == status["member_id"]
                else format_latency(member.get("rtt_s")),
            ]
            for member in status["members"]
        ],
    )


command = show_status
