"""The record of a location whose stored backups could not be read at its last check. No I/O.

A failed check marks the newest `ok` copy at the location, by setting its `error` and `failing_ms`.
An upload never leaves an error on an `ok` copy, so the two cannot be confused. The copy stays `ok`
in the record, because a mark must change only reports: the backups may well be intact.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from ...base.deferred import dataclass
from .backup_records import LOCAL_PREFIX, Archive, Copy, CopyState

COPY_LATE_MS: Final = 3_600_000  # This is longer than a brief provider outage.


@dataclass(frozen=True, slots=True)
class FailedCheck:
    """Why the backups at a location cannot be read, and since when every check has failed."""

    error: str
    since_ms: int

    def is_lasting(self, now_ms: int) -> bool:
        """Check whether the failure has lasted long enough for an alert."""
        return now_ms - self.since_ms >= COPY_LATE_MS


def is_marked(copy: Copy) -> bool:
    """Check whether a copy carries the error of a check."""
    return copy.state is CopyState.OK and copy.error is not None


def remove_mark(copy: Copy) -> Copy:
    """Return a copy without the error of a check. The error of an upload stays."""
    return replace(copy, error=None, failing_ms=None) if is_marked(copy) else copy


def has_upload_error(copy: Copy) -> bool:
    return copy.error is not None and not is_marked(copy)


def list_checked_snapshots(archives: Sequence[Archive], location: str) -> list[Archive]:
    """Return the snapshots for which the check of a location vouches. Lists are newest first.

    In a node's own directory, that is only the cluster's newest snapshot, because an operator may
    delete older files to free the disk.
    """
    candidates = archives[:1] if location.startswith(LOCAL_PREFIX) else archives
    return [
        archive
        for archive in candidates
        if (copy := archive.copies.get(location)) and copy.state is CopyState.OK
    ]


def find_failed_checks(archives: Sequence[Archive]) -> dict[str, FailedCheck]:
    """Return the locations whose last check failed, from the records, which are newest first.

    A mark ends when a newer snapshot is stored at the location. An operator can therefore end it
    with `heroctl backup run`, for example after declaring the destination write-only.
    """
    marked = {name for each in archives for name, copy in each.copies.items() if is_marked(copy)}
    failures = {}
    for location in sorted(marked):
        for newest in list_checked_snapshots(archives, location)[:1]:
            copy = newest.copies[location]
            if copy.error is not None:
                failures[location] = FailedCheck(copy.error, copy.failing_ms or copy.tried_ms)
    return failures


def plan_marks(
    archives: Sequence[Archive], location: str, error: str | None, now_ms: int
) -> dict[str, Copy]:
    """Return the copies that change after a check, by snapshot. `error` is None after a success."""
    copies = {each.name: each.copies[location] for each in archives if location in each.copies}
    planned = {name: remove_mark(copy) for name, copy in copies.items()}
    if error is not None and (checked := list_checked_snapshots(archives, location)):
        # If each new snapshot restarted this time, an hourly schedule would never raise the alert.
        starts_ms = [copy.failing_ms or now_ms for copy in copies.values() if is_marked(copy)]
        newest = checked[0].name
        planned[newest] = replace(copies[newest], error=error, failing_ms=min([now_ms, *starts_ms]))
    return {name: copy for name, copy in planned.items() if copy != copies[name]}
