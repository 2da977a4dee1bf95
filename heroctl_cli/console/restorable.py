"""The times that can be restored, as `heroctl backup timeline` reports them."""

from __future__ import annotations

from dataclasses import dataclass
from itertools import groupby
from typing import Final

from heroctl_core.client.typed_api import TypedApi
from heroctl_core.limits import TRANSFER_TIMEOUT_S
from heroctl_core.responses.backups import TimelineReportJson

from .attempts import Attempt, AttemptCache, is_wanted
from .cluster import ClusterApi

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
    newest_backup: str  # The name of the newest backup at the time of the check.

    def includes(self, at: str) -> bool | None:
        """Check whether an RFC 3339 time in UTC can be restored. None leaves that to a dry run.

        A node uploads its pending changes first, so it may reach a time after the newest range.
        """
        for span in self.ranges:
            if span.first_at <= at <= (span.last_at or span.first_at):
                return span.has_changes
            if span.first_at <= at and (span is self.ranges[0] or span.last_at is None):
                return None
        return False if self.ranges else None


@dataclass(frozen=True, slots=True)
class DestinationCheck:
    """The last check of the destinations. `is_due` means that an open page should repeat it."""

    attempt: Attempt[RestorableTimes] | None
    is_current: bool
    is_due: bool

    @property
    def times(self) -> RestorableTimes | None:
        """The result of the last check, unless it failed."""
        return None if self.attempt is None else self.attempt.value


def summarize_timelines(report: TimelineReportJson, newest_backup: str) -> RestorableTimes:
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
    return RestorableTimes(tuple(ranges[::-1]), problems, newest_backup)


class DestinationChecks:
    """The last check of one console. It is thread-safe.

    The page refreshes every few seconds, and a check lists the destinations, which is slow and may
    cost money. A check is out of date after five minutes, or once there is a new backup.
    """

    def __init__(self) -> None:
        self._attempts = AttemptCache[None, RestorableTimes]()

    def load(
        self, cluster: ClusterApi, newest_backup: str, now_ms: int, demand: str | None
    ) -> DestinationCheck:
        """Return the last check. One that is not current is repeated first on `demand`."""
        check = _judge_check(
            self._attempts.get(None, cluster.status, now_ms), newest_backup, now_ms
        )
        if check.is_current or not is_wanted(demand, is_due=check.is_due):
            return check
        api = TypedApi(cluster.client.within(TRANSFER_TIMEOUT_S))
        self._attempts.compute(
            None,
            cluster.status,
            lambda: summarize_timelines(api.get_backup_timeline(), newest_backup),
        )
        return _judge_check(self._attempts.get(None, cluster.status, now_ms), newest_backup, now_ms)


def _judge_check(
    attempt: Attempt[RestorableTimes] | None, newest_backup: str, now_ms: int
) -> DestinationCheck:
    if attempt is None:
        return DestinationCheck(None, is_current=False, is_due=True)
    times = attempt.value
    if times is None:
        return DestinationCheck(attempt, is_current=False, is_due=attempt.is_pause_over(now_ms))
    if times.newest_backup != newest_backup or abs(now_ms - attempt.ended_ms) >= _MAX_AGE_MS:
        return DestinationCheck(attempt, is_current=False, is_due=True)
    # A destination that could not be read may be back, so the user can ask again at any time.
    return DestinationCheck(attempt, is_current=not times.problems, is_due=False)
