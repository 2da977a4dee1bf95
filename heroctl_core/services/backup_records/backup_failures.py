"""Decide whether a cluster's backups work, for `heroctl backup status` and its API. Pure.

A cluster that is idle, or is still making its first or a missed snapshot, has no failure. Neither
has one with too few copies for the 3-2-1 rule, which is reported separately.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Final

from ...responses.backup_holds import iter_backup_holds
from ...responses.cluster import CONFLICT_ALERTS
from .backup_records import LOCAL_PREFIX, Run, RunState

if TYPE_CHECKING:
    from ...responses.backups import BackupFailureJson, BackupStatusJson
    from ...responses.cluster import AlertJson, StatusJson

_FAILURE_ALERTS: Final = frozenset(
    {"backup_blocked", "backup_damaged", "backup_failed", "backup_overdue", "changes_late"}
    | {"key_missing", "restore_missed_writes", *CONFLICT_ALERTS}
)
_FIND_CAUSE: Final = "find and fix the cause: heroctl backup doctor; then run: heroctl backup run"


def list_backup_failures(
    report: BackupStatusJson, status: StatusJson, runs: Sequence[Run] = ()
) -> list[BackupFailureJson]:
    """Return why backups are off, on hold, overdue or failing, the most urgent reason first."""
    holds = [
        (hold.text, hold.advice)
        for hold in iter_backup_holds(status)
        if not (hold.is_routine and status["has_quorum"]) and "changes_wrong" not in hold.condition
    ]
    if report["next_run"] is None:
        action = (
            "set backup.enabled in the shared configuration: heroctl config share FILE"
            if status["is_config_shared"]
            else "set backup.enabled in server.yaml and reload the node, or pass backup= to open()"
        )
        holds.append(("automatic backups are off: backup.enabled is false on this node", action))
    alerts = [each for each in status["alerts"] if _is_failure(each, report)]
    failures = [
        *holds,
        *((alert["text"], alert["action"]) for alert in alerts),
        *((text, _FIND_CAUSE) for text in _iter_destination_errors(report)),
        *_iter_missing_data(runs),
    ]
    return [{"text": text, "action": action} for text, action in failures]


def list_hook_failures(status: StatusJson, runs: Sequence[Run]) -> list[tuple[str, str]]:
    """Return why the backups are missing the data of snapshot hooks, each with its remedy."""
    alerts = (each for each in status["alerts"] if each["name"] == "backup_failed")
    local = [(alert["text"], alert["action"]) for alert in alerts if alert["subject"]]
    return local or [*_iter_missing_data(runs)]


def _is_failure(alert: AlertJson, report: BackupStatusJson) -> bool:
    subject = alert["subject"]
    match alert["name"]:
        case "copy_failed":  # It also reports a loss that self-repair has already replaced.
            return not any(each["copies"].get(subject) == "ok" for each in report["snapshots"][:1])
        case "restore_test_failed":  # An inconclusive test says nothing about the backups.
            return report["last_test"] is None or report["last_test"]["verdict"] != "error"
        case "evaluation_failed":  # A token without permission sees no subject.
            return not subject or "backup" in subject
        case name:
            return name in _FAILURE_ALERTS


def _iter_destination_errors(report: BackupStatusJson) -> Iterator[str]:
    """Yield the current errors, for which an alert waits up to an hour."""
    for newest in report["snapshots"][:1]:
        for name, error in newest["errors"].items():
            if not name.startswith(LOCAL_PREFIX):  # A script may move those files to tape.
                yield f"the newest snapshot at {name}: {error}"
    lag = report["exposure"]
    for name, destination in lag["destinations"].items() if lag else ():
        if destination["problem"]:
            yield f"continuous backup to {name}: {destination['problem']}"


def _iter_missing_data(runs: Sequence[Run]) -> Iterator[tuple[str, str]]:
    """Report a failing hook from the records, because only its own member has the alert.

    One automatic snapshot may have been taken while a healthy service was starting or closing.
    """
    done = [run for run in runs if run.state is RunState.DONE]
    if not done or not (newest := done[0]).missing_data:
        return
    if newest._is_by_operator or any(run.missing_data for run in done[1:2]):
        text = f"the newest snapshot is missing {newest.missing_data}"
        yield text, f"correct the cause on {newest.node}, then run: heroctl backup run"
