"""Select the alerts and warnings of a status to show, with each problem only once. Pure."""

from __future__ import annotations

from typing import TYPE_CHECKING

from heroctl_core.base.recorded_phrases import UNCONFIRMED, UNREACHABLE_MEMBER

from .joining import JOIN_ALERT

if TYPE_CHECKING:
    from heroctl_core.responses.cluster import ActiveAlertJson, StatusJson


def list_problems(
    status: StatusJson, *, is_majority_missing: bool
) -> tuple[tuple[ActiveAlertJson, ...], tuple[str, ...]]:
    """Return the alerts, critical ones first, and the warnings."""
    warnings = _merge_unreachable_warnings(status)
    alerts = [
        alert.copy()
        for alert in status["alerts"]
        if _is_worth_showing(alert, status, is_majority_missing=is_majority_missing)
    ]
    alerts.sort(key=lambda alert: alert["severity"] != "critical")
    hold = next((text for text in warnings if text.startswith(UNCONFIRMED)), None)
    for alert in alerts:
        if hold and alert["name"] == "backup_blocked":  # The warning has more specific advice.
            alert["action"] = alert["advice"] = hold
            warnings.remove(hold)
    return tuple(alerts), tuple(warnings)


def _is_worth_showing(
    alert: ActiveAlertJson, status: StatusJson, *, is_majority_missing: bool
) -> bool:
    """Check whether an alert adds to the status, which is some seconds newer than the alerts."""
    if alert["name"] == "read_only":
        return not status["is_ready"]
    if alert["name"] == "backup_blocked":
        return status["fencing"] != "serving"
    if alert["name"] == "member_missing":
        missing = [member["name"] for member in status["members"] if not member["is_connected"]]
        return alert["subject"] in missing and not is_majority_missing
    return alert["name"] != JOIN_ALERT  # The operator has almost always caused a join.


def _merge_unreachable_warnings(status: StatusJson) -> list[str]:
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
