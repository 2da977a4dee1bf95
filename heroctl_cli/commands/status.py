"""`heroctl status`: show the cluster's health as seen by one node."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final

import click

from heroctl_core.base.formatting import format_latency
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import ReadOnly

from ..cluster import conditions, connection
from ..cluster.health import Health, assess_health
from ..cluster.joining import describe_recent_joins
from ..cluster.lock_pause import describe_lock_pause
from ..cluster.sizes import describe_needed_memory, describe_state_size
from ..terminal import output
from . import alert

if TYPE_CHECKING:
    from heroctl_core.responses.cluster import MemberJson, StatusJson

_FIELDS: Final = ("cluster", "node", "mode", "role", "leader", "fencing", "revision")
_VERBOSE_FIELDS: Final = ("term", "generation", "epoch")
_LABEL_WIDTH: Final = len("recovery point")
_LAST_RESORT: Final = (
    "last resort, only if the missing nodes are permanently lost and no other node has a quorum:",
    "  run these on a survivor; writes that only the missing nodes have are lost",
    # If the file remains from an earlier outage, the save fails, and it must not be restored.
    "  {sudo}heroctl snapshot save emergency.tar.gz &&",
    "  {sudo}heroctl snapshot restore emergency.tar.gz --force-bootstrap",
)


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
    health = assess_health(status)
    if output.get_settings().output_format != "table":
        for warning in filter(None, [*status["warnings"], _describe_local_view(status, health)]):
            output.warn(warning)
    output.print_result(status, text=lambda: _print_status(status, health, verbose=verbose))
    return ReadOnly.exit_code if exit_code and not status["is_ready"] else 0


def _describe_local_view(status: StatusJson, health: Health) -> str | None:
    """Return why the status shows only this node's view, or None if the node has a quorum."""
    if health.no_quorum_since is None:
        return None
    if health.condition is conditions.NOT_A_MEMBER:
        return health.condition.meaning
    reason = health.condition.meaning if health.condition is conditions.STARTING else "no quorum"
    mode = f"mode is {status['mode']} since {health.no_quorum_since}"
    return f"{reason}: {mode}; {_describe_local_state(status)}"


def _describe_local_state(status: StatusJson) -> str:
    age = "" if status["age_s"] is None else f", {status['age_s']:.1f} s old"
    return f"showing the local state of {status['node']}{age}"


def _describe_member_connectivity(members: list[MemberJson]) -> str:
    """Count the connected members, and name those that are not connected."""
    missing = [member["name"] for member in members if not member["is_connected"]]
    summary = f"{len(members) - len(missing)} of {len(members)} connected"
    return f"{summary} (missing: {', '.join(missing)})" if missing else summary


def _print_aligned_fields(fields: dict[str, Any]) -> None:
    for label, value in fields.items():
        output.print_prose(output.format_cell(value), label=f"{label:<{_LABEL_WIDTH}}  ")
    output.print_line()


def _print_status(status: StatusJson, health: Health, *, verbose: bool) -> None:
    members = status["members"]
    summary = {
        "health": health.headline,
        "members": _describe_member_connectivity(members) if members else None,
        "recovery point": health.recovery_text,
    }
    if joins := describe_recent_joins(status["alerts"], time.time()):
        summary["new members"] = f"{joins} (if unexpected, see heroctl alert list)"
    _print_aligned_fields(summary)
    _print_problems(status, health)
    details: dict[str, Any] = {name: status[name] for name in _VERBOSE_FIELDS} if verbose else {}
    details["state size"] = describe_state_size(status)
    details["memory needed"] = describe_needed_memory(status)
    if lock_pause := describe_lock_pause(status):
        details["locks"] = lock_pause
    _print_aligned_fields({**{name: status[name] for name in _FIELDS}, **details})
    _print_members(status)


def _print_problems(status: StatusJson, health: Health) -> None:
    """Print the causes, then their effects, then what to do.

    Alerts go to stdout. So does the advice for a working cluster, so that it alarms no script.
    """
    warnings = list(health.warnings)
    steps = health.format_next_step([*warnings, *(each["action"] for each in health.alerts)])
    if health.condition is conditions.NO_MAJORITY:
        sudo = "sudo " if status["has_unit"] else ""
        effect = f"no writes since {health.no_quorum_since}; {_describe_local_state(status)}"
        steps = [effect, *steps, *(line.format(sudo=sudo) for line in _LAST_RESORT)]
    elif view := _describe_local_view(status, health):
        warnings.append(view)
    for warning in warnings:
        output.warn(warning)
    alert.print_alerts(list(health.alerts))
    for line in steps:
        output.print_prose(line, err=not health.accepts_writes)
    has_stdout = health.alerts or (steps and health.accepts_writes)
    if has_stdout or ((warnings or steps) and output.is_all_on_screen()):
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
                format_latency(member["sync_s"]),
                None
                if member["member_id"] == status["member_id"]
                else format_latency(member["rtt_s"]),
            ]
            for member in status["members"]
        ],
    )


command = show_status
