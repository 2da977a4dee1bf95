"""The times that can be restored, as `heroctl backup timeline` reports them."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import groupby
from threading import Lock
from typing import Final
from weakref import WeakKeyDictionary

from heroctl_core import Client
from heroctl_core.base.clock import rfc3339
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.errors import HeroctlError
from heroctl_core.limits import TRANSFER_TIMEOUT_S
from heroctl_core.responses.backups import TimelineReportJson

_MAX_AGE_MS: Final = 300_000


@dataclass(frozen=True, slots=True)
class RestorableRange:
    """Consecutive states that can be restored. `last_at` is None if it is unknown."""

    first_at: str
    last_at: str | None
    revisions: str
    has_changes: bool  # False if only the times of the snapshots can be restored.


@dataclass(frozen=True, slots=True)
class RestorableTimes:
    """The ranges of the latest timeline, newest first, and whatever limits a restore."""

    ranges: tuple[RestorableRange, ...]
    problems: tuple[str, ...]
    checked_at: str


def summarize_timelines(report: TimelineReportJson, now_ms: int) -> RestorableTimes:
    """Summarize the response of /v1/backup/timeline."""
    latest = [timeline for timeline in report["timelines"] if timeline["state"] == "latest"]
    spans = (span for timeline in latest for span in timeline["ranges"])
    ranges: list[RestorableRange] = []
    for has_changes, group in groupby(spans, key=lambda span: span["segments"] > 0):
        items = list(group)
        # A snapshot without changes forms its own range, so a series of them is shown as one.
        ends = [(item, item) for item in items] if has_changes else [(items[0], items[-1])]
        for first, last in ends:
            revisions = f"{first['first_revision']} to {last['last_revision']}"
            ranges.append(
                RestorableRange(first["first_at"], last["last_at"], revisions, has_changes)
            )
    problems = (
        *(f"Gap: {gap['text']}" for timeline in latest for gap in timeline["gaps"]),
        *(f"Missing key: {' or '.join(group)}" for group in report["missing_keys"]),
        *([f"Conflict: {report['conflict']}"] if report["conflict"] else []),
        *(f"Warning: {warning}" for warning in report["warnings"]),
    )
    return RestorableTimes(tuple(ranges[::-1]), problems, rfc3339(now_ms))


class RestorableTimesCache:
    """A thread-safe cache of each console's last report.

    The page reloads every few seconds, and a report lists the destinations, which is slow and may
    cost money. A report is out of date after five minutes, or once there is a new backup.
    """

    def __init__(self) -> None:
        self._lock = Lock()
        self._reports = WeakKeyDictionary[Client, tuple[RestorableTimes, str, int]]()

    def get(self, client: Client, newest: str, now_ms: int) -> tuple[RestorableTimes | None, bool]:
        """Return the last report, if there is one, and whether it is up to date."""
        times, backup, at_ms = self._reports.get(client, (None, "", 0))
        return times, backup == newest and now_ms - at_ms < _MAX_AGE_MS

    def refresh(self, client: Client, newest: str, now_ms: int) -> None:
        """Request a report unless the last is up to date. `newest` names the newest backup."""
        with self._lock:
            if self.get(client, newest, now_ms)[1]:
                return
            try:
                report = TypedApi(client.within(TRANSFER_TIMEOUT_S)).get_backup_timeline()
                times = summarize_timelines(report, now_ms)
            except HeroctlError as error:
                times = RestorableTimes(
                    (), (f"The check failed: {error.message}",), rfc3339(now_ms)
                )
            self._reports[client] = times, newest, now_ms
