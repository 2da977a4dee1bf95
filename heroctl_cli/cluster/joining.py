"""Recognize joins in a node's status, so that they are not presented as failures."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from heroctl_core.base.clock import parse_rfc3339
from heroctl_core.base.formatting import format_age

if TYPE_CHECKING:
    from heroctl_core.responses.cluster import ActiveAlertJson, StatusJson

JOIN_ALERT: Final = "member_joined"


def is_waiting_to_join(status: StatusJson) -> bool:
    """Check whether the node belongs to no cluster, or its cluster has not added it yet."""
    if status["has_quorum"]:
        return False
    if not status["cluster_id"]:
        return True
    member_ids = (member["member_id"] for member in status["members"])
    return status["role"] == "learner" and status["member_id"] not in member_ids


def describe_recent_joins(alerts: Iterable[ActiveAlertJson], now_s: float) -> str:
    """Summarize the alerts about new members in one line, or return "" if there are none."""
    joins = [_describe_join(alert, now_s) for alert in alerts if alert["name"] == JOIN_ALERT]
    return ", ".join(joins)


def _describe_join(alert: ActiveAlertJson, now_s: float) -> str:
    name = alert["subject"] or "a member"  # The caller may not have permission to read the alert.
    since = alert["since"]
    age_s = now_s - parse_rfc3339(since) / 1000 if since else 0
    return f"{name} joined {format_age(max(0, int(age_s)))} ago"
