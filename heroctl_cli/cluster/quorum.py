"""Explain a missing quorum from a node's status, and say what to do. This module does no I/O."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from heroctl_core.released_messages import UNREACHABLE_MEMBER

from .joining import is_waiting_to_join

if TYPE_CHECKING:
    from heroctl_core.responses.cluster import StatusJson

_START_STEPS: Final = {  # These are keyed by whether the node has a systemd unit.
    True: "start the missing nodes on their machines: sudo systemctl start heroctl-server",
    False: "start each missing node, with its own program or with: heroctl server --config FILE",
}
_LAST_RESORT: Final = (
    "last resort, only if the missing nodes are permanently lost and no other node has a quorum:",
    "  run these on a survivor; writes that only the missing nodes have are lost",
    # If the file remains from an earlier outage, the save fails, and it must not be restored.
    "  {sudo}heroctl snapshot save emergency.tar.gz &&",
    "  {sudo}heroctl snapshot restore emergency.tar.gz --force-bootstrap",
)


def is_majority_missing(status: StatusJson) -> bool:
    """Check whether the node is read-only because too few voters are connected.

    A forced bootstrap would harm a node that is read-only for another reason, such as a rival.
    """
    if status["mode"] != "READ_ONLY" or status["role"] == "stopped" or is_waiting_to_join(status):
        return False
    if status["fencing"] not in ("serving", "unconfirmed"):
        return False
    connected = [member["is_connected"] for member in status["members"] if member["voter"]]
    return bool(connected) and 2 * sum(connected) <= len(connected)


def merge_unreachable_warnings(status: StatusJson) -> list[str]:
    """Return the warnings, with a single one for members that are unreachable for one reason."""
    warnings = list(status["warnings"])
    by_reason: dict[str, dict[str, str]] = {}
    for member in status["members"]:
        prefix = UNREACHABLE_MEMBER.format(member["name"], member["address"])
        for warning in warnings:
            if warning.startswith(prefix):
                by_reason.setdefault(warning.removeprefix(prefix), {})[warning] = member["name"]
    for reason, names in by_reason.items():
        if len(names) > 1:
            warnings = [warning for warning in warnings if warning not in names]
            warnings.append(f"{', '.join(names.values())} are unreachable: {reason}")
    return warnings


def describe_missing_quorum(status: StatusJson) -> str | None:
    """Return why the status shows only this node's view, or None if the node has a quorum."""
    if is_waiting_to_join(status):
        return "this node is not a member yet, so it knows nothing about the cluster's health"
    if status["has_quorum"]:
        return None
    reason = "this node is still starting" if status["mode"] == "STARTING" else "no quorum"
    mode = f"mode is {status['mode']} since {status['mode_since']}"
    return f"{reason}: {mode}; {_describe_local_state(status)}"


def advise_on_missing_majority(status: StatusJson) -> list[str]:
    """Return the lines with the state's age and the next steps, except what an alert says."""
    state = _describe_local_state(status)
    has_unit = status.get("has_unit", True)
    last_resort = [line.format(sudo="sudo " if has_unit else "") for line in _LAST_RESORT]
    if any(alert["name"] == "read_only" for alert in status.get("alerts", ())):
        return [state, *last_resort]
    start = _START_STEPS[has_unit]
    return [f"no writes since {status['mode_since']}; {state}", f"next: {start}", *last_resort]


def _describe_local_state(status: StatusJson) -> str:
    age = "" if status["age_s"] is None else f", {status['age_s']:.1f} s old"
    return f"showing the local state of {status['node']}{age}"
