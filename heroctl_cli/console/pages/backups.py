"""The backups page: stored backups, a restore preview and the commands to restore."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, replace
from typing import Final
from urllib.parse import urlencode

from heroctl_core import Client
from heroctl_core.base.formatting import format_count
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import UsageError
from heroctl_core.released_messages import UNREADABLE_BACKUPS
from heroctl_core.responses.backups import (
    BackupKeyJson,
    BackupStatusJson,
    RestoreTestJson,
    ScheduleJson,
)
from heroctl_core.responses.cluster import StatusJson

from .. import copies, recovery
from ..cluster import ClusterApi, call_if_permitted
from ..facts import SummaryTile, explain_schedule_hold
from ..formatting import format_date, format_number, format_time
from ..listing import Pagination
from ..page import ConsolePage, PageRequest
from ..restorable import RestorableTimes, RestorableTimesCache
from ..restoring import RestorePanel, RestorePreviewCache, build_restore_panel

_PER_PAGE: Final = 14
_RECENT_TESTS: Final = 5
_PREVIEWS: Final = RestorePreviewCache()
_RESTORABLE_TIMES: Final = RestorableTimesCache()


@dataclass(frozen=True, slots=True)
class BackupsPage:
    """The model of the backups page.

    `preview_url` requests the preview of the selected backup. `first` is the position of the first
    row.
    """

    summary: str
    facts: tuple[SummaryTile, ...]
    matrix: copies.BackupTable
    pages: Pagination
    first: int
    restore: RestorePanel | None
    is_only_on_nodes: bool  # No destination has the chosen backup.
    preview_url: str
    point_in_time_days: int
    year: recovery.RecoveryChart | None
    tests: tuple[recovery.RestoreTestRow, ...]
    restorable: RestorableTimes | None = None
    is_restorable_current: bool = False


def load_backups_page(cluster: ClusterApi, request: PageRequest) -> ConsolePage:
    """Load the backups page, with the restore panel for the selected backup."""
    backup_status = cluster.get_backup_status()
    schedule = cluster.get_backup_schedule()
    tests = call_if_permitted(cluster.list_backup_tests)
    if (preview_name := request.query.get("plan")) is not None:
        _PREVIEWS.request_preview(cluster, preview_name, request.now_ms)
    model = build_backups_page(
        cluster.status, backup_status, schedule, tests["items"] if tests else (), request, _PREVIEWS
    )
    newest = next((snapshot["name"] for snapshot in backup_status["snapshots"]), "")
    if "times" in request.query:
        _RESTORABLE_TIMES.refresh(cluster.client, newest, request.now_ms)
    times, is_current = _RESTORABLE_TIMES.get(cluster.client, newest, request.now_ms)
    model = replace(model, restorable=times, is_restorable_current=is_current)
    return ConsolePage("Backups", "backups.html", model)


def start_backup_or_test(client: Client, request: PageRequest) -> None:
    """Start a backup or a restore test, as the submitted form requests."""
    match request.form.get("do"):
        case "runs":
            TypedApi(client).start_backup()
        case "tests":
            client.restore_tests.start()
        case _:
            raise UsageError("this page can only start a backup or a restore test")


def build_backups_page(
    status: StatusJson,
    backup_status: BackupStatusJson,
    schedule: ScheduleJson,
    tests: Sequence[RestoreTestJson],
    request: PageRequest,
    previews: RestorePreviewCache,
) -> BackupsPage:
    """Build the model of the backups page from the API responses."""
    now_ms = request.now_ms
    total = len(backup_status["snapshots"])
    # Old backups may have been deleted in the meantime.
    first = request.first_position if request.first_position <= total else 1
    all_rows = copies.build_backup_table(backup_status, 1, total).rows
    verified = [backup for backup in all_rows if backup.is_selectable]
    requested = request.query.get("of")
    # If the chosen backup is gone, the commands of another one must not take its place.
    selected = next((row for row in verified if requested in (None, row.name)), None)
    table = copies.build_backup_table(backup_status, first, _PER_PAGE)
    name = selected.name if selected else ""
    return BackupsPage(
        _describe_backup_count(len(verified), total),
        _build_backup_summary_tiles(status, backup_status, schedule, now_ms),
        table,
        _build_pagination(first, len(table.rows), total, requested),
        first,
        None
        if selected is None
        else build_restore_panel(
            selected, tests, previews.get(name, now_ms), backup_status.get("destinations", {})
        ),
        selected is not None and all(copy.tone != "ok" for copy in selected.copies[1:]),
        "?" + urlencode({"of": name, "from": first, "plan": name}),
        schedule.get("keeps", {}).get("every_second_days", 0),
        recovery.build_recovery_chart(tests, now_ms) if tests else None,
        recovery.list_recent_restore_tests(tests, _RECENT_TESTS),
    )


def _describe_backup_count(verified_count: int, total: int) -> str:
    if not total:
        return "No backup is recorded yet."
    if verified_count == total:
        return "Every backup has a verified copy."
    return f"{format_number(verified_count)} of {format_number(total)} backups are verified."


def _build_pagination(first: int, row_count: int, total: int, selected: str | None) -> Pagination:
    def build_page_link(position: int) -> str:
        return "?" + urlencode({"from": position} | ({"of": selected} if selected else {}))

    last = first + row_count - 1
    return Pagination(
        f"{format_number(first)}–{format_number(last)} of {format_number(total)}"
        if total > _PER_PAGE
        else "",
        next=build_page_link(last + 1) if last < total else "",
        previous=build_page_link(max(1, first - _PER_PAGE)) if first > 1 else "",
    )


def _build_backup_summary_tiles(
    status: StatusJson,
    backup_status: BackupStatusJson,
    schedule: ScheduleJson,
    now_ms: int,
) -> tuple[SummaryTile, ...]:
    keys = (_summarize_backup_key(key, now_ms) for key in backup_status.get("keys", ())[:1])
    return (
        _summarize_next_backup(status, backup_status, schedule, now_ms),
        _summarize_backup_lag(backup_status),
        _summarize_retention(backup_status, schedule),
        *keys,
    )


def _summarize_next_backup(
    status: StatusJson,
    backup_status: BackupStatusJson,
    schedule: ScheduleJson,
    now_ms: int,
) -> SummaryTile:
    if backup_status["next_run"] is None:
        return SummaryTile("Next backup", "None", "Automatic backups are off.", "bad")
    if reason := explain_schedule_hold(status):
        return SummaryTile("Next backup", "On hold", reason, "warn")
    description = schedule["words"]
    note = f"{description[0].upper()}{description[1:]}."
    return SummaryTile("Next backup", format_time(backup_status["next_run"], now_ms), note)


def _summarize_backup_lag(backup_status: BackupStatusJson) -> SummaryTile:
    """Summarize the backup lag of each destination, as `heroctl backup status` reports it."""
    if (lag := backup_status.get("exposure")) is None:
        note = "Enable backup.continuous to upload changes between backups."
        return SummaryTile("Changes since the last backup", "Not stored", note)
    destinations = lag["destinations"].items()
    lag_text = ", ".join(
        f"unknown ({name})"
        if entry["problem"] == UNREADABLE_BACKUPS
        else f"{entry['lacks_s']:.0f} s ({name})"
        for name, entry in destinations
    )
    if problems := [
        f"{name}: {entry['problem']}" for name, entry in destinations if entry["problem"]
    ]:
        return SummaryTile("Backup lag", lag_text, "; ".join(problems), "warn")
    limit = " These are upper bounds; the leader has exact values." if lag["at_most"] else ""
    return SummaryTile("Backup lag", lag_text, f"Changes are uploaded at a fixed interval.{limit}")


def _summarize_retention(backup_status: BackupStatusJson, schedule: ScheduleJson) -> SummaryTile:
    retention = schedule.get("keeps", {})
    spans = ("daily", "weekly", "monthly", "yearly")
    longer_periods = [f"{retention[span]} {span}" for span in spans if retention.get(span)]
    note = (
        f"Beyond that, {', '.join(longer_periods)} backups are kept."
        if longer_periods
        else "Older backups are deleted, except the newest few."
    )
    if backup_status["next_run"] is None:
        note = "Nothing is deleted while automatic backups are off."
    return SummaryTile("Retention", format_count(retention.get("retention_days", 0), "day"), note)


def _summarize_backup_key(key: BackupKeyJson, now_ms: int) -> SummaryTile:
    if key["copied_at"] is None:
        return SummaryTile(
            "Key id", key["key_id"], "The recovery kit has not been confirmed.", "warn"
        )
    confirmed_by = key["by"] or "An unknown user"
    note = f"{confirmed_by} confirmed the recovery kit on {format_date(key['copied_at'], now_ms)}."
    return SummaryTile("Key id", key["key_id"], note)
