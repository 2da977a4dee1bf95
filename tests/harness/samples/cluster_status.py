"""The fields of /v1/status that decide a cluster's health."""

from __future__ import annotations

from typing import Any

from heroctl_core.alerts.message import serialize_active_alert
from heroctl_core.alerts.rules import RULES
from heroctl_core.backup.health.recovery_point import RecoveryPoint
from heroctl_core.values.alerts import AlertProblem


def make_status(*connected: bool, has_quorum: bool = True, **changes: Any) -> Any:
    """Return the status of a fully set up cluster with these voters, or three connected ones."""
    members = [make_member(f"n{n}", each) for n, each in enumerate(connected or [True] * 3, 1)]
    mode = "NORMAL" if all(connected) else "DEGRADED"
    return {
        "cluster_id": "c" * 32,
        "role": "follower",
        "mode": mode if has_quorum else "READ_ONLY",
        "mode_since": "2026-12-23T04:11:00Z",
        "has_quorum": has_quorum,
        "is_ready": has_quorum,
        "leader": "n1" if has_quorum else None,
        "fencing": "serving",
        "is_paused": False,
        "is_rehearsal": False,
        "is_config_shared": False,
        "has_unit": True,
        "lock_pause_s": 0,
        "exposure": None,
        "alert_channels": [],
        "members": members,
        "alerts": [],
        "warnings": [],
        "recovery_point": RecoveryPoint(8, is_offsite=True).to_json(),
        "restore_tested_at": "2026-12-14T04:00:09Z",
        **changes,
    }


def make_backup_status(**changes: Any) -> Any:
    """Return the fields of /v1/backup/status that the console reads, while backups are off."""
    empty: dict[str, Any] = {"snapshots": [], "destinations": {}, "keys": []}
    return {**empty, "next_run": None, "exposure": None, **changes}


def make_member(name: str, is_connected: bool) -> dict[str, Any]:
    """Return a voter without measurements."""
    return {
        **dict.fromkeys(("match_index", "lag", "heard_s", "clock_ahead_s", "sync_s", "rtt_s")),
        **dict.fromkeys(("name", "member_id", "address"), name),
        "version": "0.12.0",
        "role": "voter",
        "voter": True,
        "is_leader": False,
        "is_connected": is_connected,
    }


def make_alert(name: str, subject: str = "") -> Any:
    """Return an active alert with the severity and advice of the rule `name`."""
    [rule] = [rule for rule in RULES if rule.name == name]
    return serialize_active_alert(rule.build_alert(subject, AlertProblem("text"), has_unit=True))
