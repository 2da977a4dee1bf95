"""Describe what can be restored, from listings and a few small reads."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Literal

from ...backup.inventory.catalog import Catalog, StoredSnapshot
from ...backup.inventory.coverage import Assessment, Gap, Listing, ReadResults, Span, assess
from ...backup.inventory.findings import ExpectedContents
from ...backup.naming.object_metadata import KEY_IDS
from ...backup.naming.timelines import StateQuery, TimelineConflict, select_timeline
from ...backup.storage.parallel import call_in_parallel
from ...base.clock import format_optional_time, rfc3339
from ...base.threads.cancellation import iter_cancellable
from ...crypto.keys import BackupKey, list_key_ids
from ...errors import ArchiveError, HeroctlError, NoKey, StorageError, WrongKey
from ...responses.backups import RangeJson, TimelineJson, TimelineReportJson
from ...values.timeline_ids import parse_timeline_id
from .selection import build_timeline_conflict_error


@dataclass(frozen=True, slots=True)
class RestorableRange:
    """Consecutive states that can all be restored.

    Attributes:
        first_revision: The revision of the oldest snapshot.
        last_revision: The highest revision that the change segments reach.
        first_ms: The audit log time of the first state.
        last_ms: The time of the last state, or None if its segment cannot be opened.
        snapshots: The number of snapshots.
        segments: The number of change segments.
        keys: Groups of key ids. The whole range needs one key from each group.
    """

    first_revision: int
    last_revision: int
    first_ms: int
    last_ms: int | None
    snapshots: int
    segments: int
    keys: tuple[tuple[str, ...], ...]

    def to_json(self) -> RangeJson:
        return {
            "first_revision": self.first_revision,
            "last_revision": self.last_revision,
            "snapshots": self.snapshots,
            "segments": self.segments,
            "keys": [list(group) for group in self.keys],
            "first_at": rfc3339(self.first_ms),
            "last_at": format_optional_time(self.last_ms),
        }


@dataclass(frozen=True, slots=True)
class TimelineSummary:
    """The restorable ranges and gaps of one timeline (one branch of a cluster's history).

    `state` is "latest" for the timeline that a restore of the latest state would select.
    """

    id: str
    state: Literal["latest", "conflict", "earlier"]
    ranges: tuple[RestorableRange, ...]
    gaps: tuple[Gap, ...]

    def to_json(self) -> TimelineJson:
        """Return the timeline as the API shows it."""
        return {
            "id": self.id,
            "state": self.state,
            "ranges": [restorable.to_json() for restorable in self.ranges],
            "gaps": [
                {
                    "timeline": gap.timeline,
                    "after": gap.after,
                    "until": gap.until,
                    "text": gap.describe(),
                }
                for gap in self.gaps
            ],
        }


@dataclass(frozen=True, slots=True)
class TimelineReport:
    """The restorable timelines of all destinations combined.

    Attributes:
        timelines: The timelines, by cluster id and generation.
        conflict: Why the latest state cannot be selected, or None.
        missing_keys: The groups of key ids of which the repository has no key.
        warnings: Destinations and objects that could not be read, so the report is incomplete.
    """

    timelines: tuple[TimelineSummary, ...]
    conflict: str | None
    missing_keys: tuple[tuple[str, ...], ...]
    warnings: tuple[str, ...]

    def to_json(self) -> TimelineReportJson:
        return {
            "timelines": [timeline.to_json() for timeline in self.timelines],
            "conflict": self.conflict,
            "missing_keys": [list(group) for group in self.missing_keys],
            "warnings": list(self.warnings),
        }


def describe_timelines(
    catalog: Catalog, keys: Sequence[BackupKey], expectations: Mapping[str, ExpectedContents]
) -> TimelineReport:
    """Build the timeline report for a catalog, with what a running cluster knows about it."""
    catalog.list_all_segments()
    points = catalog.points  # This reads the last segments, and so shows if they are damaged.
    assessment = _assess_combined(catalog, expectations)
    errors: list[HeroctlError] = [*catalog.errors.values(), *catalog.segments.errors]
    ranges = _build_ranges(catalog, assessment, keys, errors)
    if any(isinstance(error, ArchiveError) for error in errors):  # Those reads found more damage.
        assessment = _assess_combined(catalog, expectations)
        ranges = _build_ranges(catalog, assessment, keys, errors)
    states: dict[str, Literal["latest", "conflict", "earlier"]] = {}
    conflict = None
    try:
        if (latest := select_timeline(points, StateQuery())) is not None:
            states[latest.id] = "latest"
    except TimelineConflict as error:
        states = dict.fromkeys((timeline.id for timeline in error.timelines), "conflict")
        refusal = build_timeline_conflict_error(catalog.cluster, error)
        conflict = f"{refusal.message}; {refusal.hint}"
    timelines = tuple(
        TimelineSummary(
            key,
            states.get(key, "earlier"),
            tuple(ranges[key]),
            tuple(gap for gap in assessment.gaps if gap.timeline == key),
        )
        for key in sorted(ranges, key=parse_timeline_id)
    )
    held = set(list_key_ids(keys))
    groups = {group for listed in ranges.values() for span in listed for group in span.keys}
    errors += (each.errors[0] for each in catalog.snapshots.values() if each.header is None)
    warnings = [*dict.fromkeys(error.message for error in errors)]
    reported = " ".join(warnings)
    warnings += (
        f"{name} is damaged" for name in sorted(assessment.damaged) if name not in reported
    )
    return TimelineReport(
        timelines, conflict, tuple(sorted(filter(held.isdisjoint, groups))), tuple(warnings)
    )


def _assess_combined(catalog: Catalog, expectations: Mapping[str, ExpectedContents]) -> Assessment:
    """Assess all destinations as one, in which an object is damaged only if every copy is."""
    usable: dict[str, int] = {}
    listed: dict[str, int] = {}
    for location in catalog.locations:
        listing = catalog.build_listing(location.name)
        reads = ReadResults(damaged=catalog.get_damaged(location.name))
        damaged = assess(listing, expectations.get(location.name), reads).damaged
        listed |= listing.sizes
        usable |= {name: size for name, size in listing.sizes.items() if name not in damaged}
    skipped = [marker for each in catalog.segments.list_skip_markers().values() for marker in each]
    combined = Listing(listed | usable, catalog.snapshot_points, skipped)
    return assess(combined, None, ReadResults(damaged=listed.keys() - usable.keys()))


def _build_ranges(
    catalog: Catalog, assessment: Assessment, keys: Sequence[BackupKey], errors: list[HeroctlError]
) -> dict[str, list[RestorableRange]]:
    """Describe the ranges of each timeline, and add the reads that fail to `errors`."""
    ranges: dict[str, list[RestorableRange]] = {gap.timeline: [] for gap in assessment.gaps}
    for span in iter_cancellable(assessment.spans):
        described = _build_restorable_range(catalog, span, keys, errors)
        ranges.setdefault(span.snapshots[0].timeline_id, []).append(described)
    return ranges


def _build_restorable_range(
    catalog: Catalog, span: Span, keys: Sequence[BackupKey], errors: list[HeroctlError]
) -> RestorableRange:
    first = span.snapshots[0]
    last = span.snapshots[-1]
    last_ms: int | None = last.state_ms
    if span.revision > last.revision:
        last_ms = None
        with (
            _catch_and_collect_read_error(errors),
            suppress(NoKey, WrongKey),
        ):  # reported as missing keys
            last_ms = catalog.segments.read_summary(span.segments[-1][0], keys).time_ms
    counts = len(span.snapshots), len(span.segments)
    groups = _find_required_key_ids(catalog, span, errors)
    return RestorableRange(first.revision, span.revision, first.state_ms, last_ms, *counts, groups)


def _find_required_key_ids(
    catalog: Catalog, span: Span, errors: list[HeroctlError]
) -> tuple[tuple[str, ...], ...]:
    """Return the groups of key ids needed to decrypt a range of snapshots and segments.

    Only the snapshots, the first segment after each snapshot and the last segment are read. A key
    change triggers a new snapshot, so the other segments use the same keys.
    """
    groups: list[tuple[str, ...]] = []
    snapshots = (catalog.snapshots[str(point.snapshot)] for point in span.snapshots)
    reads = {stored.name: partial(_read_snapshot_key_ids, stored) for stored in snapshots}
    for result in call_in_parallel(reads).values():
        if isinstance(result, HeroctlError):
            raise result
        key_ids, failures = result
        groups += [key_ids] if key_ids else []
        errors += failures
    revisions = [segment.revision for _, segment in span.segments]
    indexes = {bisect_right(revisions, point.revision) for point in span.snapshots}
    for index in sorted({*indexes, len(revisions) - 1}):
        if 0 <= index < len(revisions):
            with _catch_and_collect_read_error(errors):
                groups.append(catalog.segments.read_key_ids(span.segments[index][0]))
    return tuple(dict.fromkeys(groups))


def _read_snapshot_key_ids(stored: StoredSnapshot) -> tuple[tuple[str, ...], list[HeroctlError]]:
    """Return the key ids from the first copy that has them, and the errors of the copies before."""
    if stored._key_ids:
        return stored._key_ids, []
    errors: list[HeroctlError] = []
    for storage in stored.storages:
        with _catch_and_collect_read_error(errors):
            if key_ids := storage.head(stored.name).metadata.get(KEY_IDS):
                return tuple(key_ids.split(",")), errors
    return (), errors


@contextmanager
def _catch_and_collect_read_error(errors: list[HeroctlError]) -> Iterator[None]:
    try:
        yield
    except (ArchiveError, StorageError) as error:
        errors.append(error)
