"""Pure checks of the embedded service. Each `check_` function returns the problems it finds."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from ..calendar import Day
from ..checks import RETENTION_DAYS, check_active_alerts, list_explained_alerts
from .calendar import BackupMishap, Deploy, ServiceDay

_CAUSED_ALERTS: Final[Mapping[Deploy | BackupMishap | None, set[str]]] = {
    Deploy.WITHOUT_DISKS: {"member_joined"},
    BackupMishap.SEGMENT_DELETED: {"backup_damaged"},
    BackupMishap.BLOCKED: {"copy_failed", "recovery_blocked"},
    BackupMishap.SNAPSHOT_DELETED: {"copy_failed", "backup_damaged"},
}


def list_caused_alerts(day: ServiceDay) -> set[str]:
    """Return the alerts that may fire at some time of the day."""
    by_deploy = _CAUSED_ALERTS.get(day.deploy, set())
    by_mishap = _CAUSED_ALERTS.get(day.mishap, set())
    by_jump = {"channel_failing"}  # A jump during a delivery to Slack makes that take hours.
    return list_explained_alerts(day) | by_jump | by_deploy | by_mishap | list_lasting_alerts(day)


def check_remaining_alerts(day: ServiceDay, texts: Mapping[str, str]) -> list[str]:
    """Check the alerts, by name, that are still active after the day's work."""
    lasting = list_lasting_alerts(day)
    return check_active_alerts(day, {name: texts[name] for name in texts.keys() - lasting})


def list_lasting_alerts(day: ServiceDay) -> set[str]:
    """Return the alerts that an earlier mishap keeps active throughout the day."""
    return {"revisions_lost"} if day.has_gap else set()


def check_task_run(day: Day, last_due: object, run_count: int) -> list[str]:
    """Check that the README's task has run today, and once for each day so far."""
    if not str(last_due).startswith(str(day.midnight.date())):
        return [f"the task was missed: its last run was due at {last_due}"]
    if run_count != day.number:
        return [f"the task has run {run_count} times in {day.number} days"]
    return []


def check_volume_size(volume_bytes: int, snapshot_bytes: int) -> list[str]:
    """Check that a volume is too small for the snapshots that retention keeps."""
    if snapshot_bytes * RETENTION_DAYS > volume_bytes:
        return []
    return [f"snapshots of {snapshot_bytes} bytes are too small to fill a volume"]


def check_rows(written: Mapping[str, object], stored: Mapping[str, object]) -> list[str]:
    """Check that a member has exactly the acknowledged values."""
    wrong = sorted(name for name in {*written, *stored} if written.get(name) != stored.get(name))
    return [f"{len(wrong)} rows differ from what was written, such as {wrong[0]}"] if wrong else []
