"""Find damaged and missing objects at one destination, within a budget.

Every round lists the snapshots and the segments after the newest one. Every `verify_every_days`, a
pass starts to read the whole recovery window, from the newest object back. Its position is
replicated, so that it continues over several rounds and across changes of leader.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from ... import limits
from ...base.clock import DAY_MS, is_future_dated
from ...catalogue.records.backup_records import CopyState
from ...catalogue.records.backup_store import Backups
from ...catalogue.records.damage import DamageFinding
from ...catalogue.records.declarations import CHANGES, PASS_PROGRESS
from ...catalogue.records.record_types import PassProgress
from ...errors import FileFault, ObjectMissing, StorageError, StorageUnavailable
from ...values.timeline_ids import format_timeline_id
from ..inventory.catalog import Location
from ..inventory.coverage import Listing, ReadResults, assess
from ..inventory.findings import ExpectedContents, build_finding
from .reading import ObjectReader, RangedObject, list_segments
from .rules import RepairFacts, find_segment_floor, list_window_snapshots

ROUND_INTERVAL_S: Final = 3600
ROUND_REQUESTS: Final = 250
ROUND_BYTES: Final = 16 * limits.MIB
_PAGE_OBJECTS: Final = 1000  # One request lists this many objects.

log: Final = logging.getLogger("heroctl.backup")


def plan_reading(
    last: PassProgress | None, first_ms: int, now_ms: int, every_days: int
) -> PassProgress | None:
    """Return the position from which to read now, or None if no reading is due.

    The first pass starts one round after `first_ms`, the time of the oldest snapshot, because that
    snapshot was read back when it was uploaded.
    """
    last = last or PassProgress(0, first_ms, ROUND_INTERVAL_S)
    if not is_future_dated(last.read_ms, now_ms) and now_ms < last.read_ms + last.wait_s * 1000:
        return None
    if last.revision is not None:
        return last
    is_due = abs(now_ms - last.started_ms) >= every_days * DAY_MS
    return PassProgress(now_ms, revision=2**62) if is_due else None


class VerificationRound:
    """One round of the leader's verification at one destination."""

    def __init__(
        self, backups: Backups, location: Location, reader: ObjectReader, facts: RepairFacts
    ) -> None:
        self._backups = backups
        self._location = location
        self._reader = reader
        self._facts = facts
        self._snapshots = list_window_snapshots(facts)
        self._floor = find_segment_floor(facts)
        self._uploaded = CHANGES[location.name].read(backups)
        self._requests = 1  # The facts include a listing.
        self._bytes = 0
        self.findings: list[DamageFinding] = []

    def run(self, every_days: int) -> None:
        """Collect `findings`. If this raises StorageError, those found until then remain valid."""
        facts = self._facts
        name = self._location.name
        for archive in self._snapshots:
            size_bytes = facts.listed.get(archive.name)
            if size_bytes != archive.size_bytes or archive.copies[name].state is CopyState.MISSING:
                self.findings.append(
                    build_finding(archive.name, facts.now_ms, "listing", is_missing=not size_bytes)
                )
        if not self._snapshots:
            return
        last = PASS_PROGRESS[name].read(self._backups)
        start = plan_reading(last, self._snapshots[0].created_ms, facts.now_ms, every_days)
        end = max(self._snapshots[-1].revision, self._uploaded.revision if self._uploaded else 0)
        newest = self._list_segments(self._snapshots[-1].revision, end)
        if start is not None:
            progress = self._read_objects(start, newest)
            # An object that exceeds the budget delays the next round accordingly.
            wait_s = ROUND_INTERVAL_S * max(1, -(-self._bytes // ROUND_BYTES))
            progress = replace(progress, read_ms=facts.now_ms, wait_s=wait_s)
            PASS_PROGRESS[name].write(self._backups, progress)

    def _read_objects(self, progress: PassProgress, newest: list[RangedObject]) -> PassProgress:
        """Read the objects before `progress` until the budget is spent, and return the position."""
        position = _get_position(progress.revision or 0, progress.name)
        for item in self._iter_newest_first(position[0], newest):
            if _get_position(item.revision, item.name) >= position:
                continue
            is_over = (
                self._requests >= ROUND_REQUESTS or self._bytes + item.size_bytes > ROUND_BYTES
            )
            if is_over and self._bytes:
                return progress
            progress = replace(progress, revision=item.revision, name=item.name)
            if not self._read_object(item):
                return progress
        return replace(progress, revision=None, name="")

    def _iter_newest_first(self, start: int, newest: list[RangedObject]) -> Iterator[RangedObject]:
        """Yield the objects of the window, listing the segments between two snapshots at a time."""
        until = None
        for archive in reversed(self._snapshots):
            if archive.revision <= start:
                segments = newest if until is None else self._list_segments(archive.revision, until)
                own = (item for item in segments if until is None or item.revision <= until)
                yield from sorted(own, key=lambda item: (item.revision, item.name), reverse=True)
                if self._facts.listed.get(archive.name) == archive.size_bytes:
                    yield RangedObject(archive.name, archive.size_bytes, 0, archive.revision)
            until = archive.revision

    def _list_segments(self, after: int, until: int) -> list[RangedObject]:
        """List a range of segments, and report the uploaded ones that are missing or empty."""
        storage = self._location.segments
        facts = self._facts
        uploaded = self._uploaded
        if storage is None or self._floor is None or uploaded is None:
            return []
        if (after := max(after, self._floor)) >= until:
            return []
        segments = list_segments(storage.list, facts, after, until)
        self._requests += 1 + len(segments) // _PAGE_OBJECTS
        expected = ExpectedContents(
            format_timeline_id(facts.owner.cluster_id, *facts.generation),
            facts.generation[0],
            after=max(after, uploaded.after),
            revision=min(until, uploaded.revision),
        )
        listing = Listing({segment.name: segment.size_bytes for segment in segments})
        found = assess(listing, expected, ReadResults()).judgement.found
        self.findings += (replace(finding, found_ms=facts.now_ms) for finding in found)
        return segments

    def _read_object(self, item: RangedObject) -> bool:
        """Verify one object, and return whether the round may continue."""
        is_snapshot = item.name in self._facts.listed
        storage = self._location.snapshots if is_snapshot else self._location.segments
        assert storage is not None
        self._requests = self._requests + 1
        self._bytes = self._bytes + max(1, item.size_bytes)
        try:
            # An empty segment was reported when it was listed.
            if item.size_bytes and not self._reader.is_intact(storage, item.name):
                self.findings.append(build_finding(item.name, self._facts.now_ms, "verification"))
        except ObjectMissing:
            pass  # It was deleted after the listing. A later listing shows whether that matters.
        except (StorageError, FileFault) as error:
            log.warning("cannot verify %s at %s: %s", item.name, storage.name, error)
            return not isinstance(error, StorageUnavailable)
        return True


def _get_position(revision: int, name: str) -> tuple[int, bool, str]:
    """Return the sort key of an object. A snapshot follows the segments that lead up to it."""
    return revision, name.endswith(".tar.gz"), name
