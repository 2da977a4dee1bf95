"""Decide what can be restored from a destination, and what is damaged or lost there. No I/O.

Flush, timeline, verify, self-repair and restore tests all call `assess`, and differ only in how
much they list and read. A restore ends where its replay ends, and calls `assess` to report damage.
The status reads nothing: `health/safety.py` derives its revision from the recorded findings.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from operator import attrgetter
from typing import Protocol

from ...limits import BACKUP_RECORDS
from ...services.backup_records.damage import Damage, DamageFinding, Finder
from ..naming.names import (
    SegmentName,
    SkipMarker,
    is_same_snapshot,
    parse_archive_name,
    parse_segment_name,
)
from ..naming.timelines import TimelinePoint
from .findings import ExpectedContents, Judgement, build_finding
from .segments import get_segment_timeline


class RevisionRange(Protocol):
    """Anything that holds the revisions above `after`, up to `revision`."""

    @property
    def after(self) -> int: ...

    @property
    def revision(self) -> int: ...


@dataclass(frozen=True, slots=True)
class Listing:
    """The objects that were listed at a destination.

    Attributes:
        sizes: The size of each snapshot and change segment, by name.
        points: The position of the snapshots in the cluster's history, as far as it is known.
        skipped: The revisions that were never uploaded.
        floors: By timeline, the revision up to which segments may have expired or were not listed.
        is_complete: Whether the listings succeeded, so that an absent object is really missing.
    """

    sizes: Mapping[str, int]
    points: Sequence[TimelinePoint] = ()
    skipped: Sequence[SkipMarker] = ()
    floors: Mapping[str, int] = field(default_factory=dict)
    is_complete: bool = True


@dataclass(frozen=True, slots=True)
class ReadResults:
    """The names of the objects that were read. The others are assumed to be usable.

    Attributes:
        found_by: What read them.
        intact: The objects that were authenticated.
        damaged: The objects whose content is wrong.
        unreadable: The objects that could not be read or decrypted, and may be intact.
    """

    found_by: Finder = "listing"
    intact: set[str] = field(default_factory=set)
    damaged: set[str] = field(default_factory=set)
    unreadable: set[str] = field(default_factory=set)


@dataclass(frozen=True, slots=True)
class Span:
    """A restorable range: snapshots, and the gap-free segments that follow the first one."""

    snapshots: tuple[TimelinePoint, ...]
    segments: tuple[tuple[str, SegmentName], ...] = ()

    @property
    def revision(self) -> int:
        """The last revision of the range."""
        return self.segments[-1][1].revision if self.segments else self.snapshots[-1].revision


@dataclass(frozen=True, slots=True)
class Gap:
    """A range of missing changes that makes later segments unusable.

    The range starts above revision `after` and includes `until`. `after` is None if the segments
    that follow `until` have no snapshot at all.
    """

    timeline: str
    after: int | None
    until: int

    def describe(self) -> str:
        if self.after is None:
            return f"no snapshot precedes the changes after revision {self.until}"
        return f"changes are missing from revision {self.after + 1} to {self.until}"


@dataclass(frozen=True, slots=True)
class Assessment:
    """What the evidence about a destination shows.

    Attributes:
        spans: The restorable ranges.
        gaps: The changes that should connect them, but are damaged or lost.
        damaged: The listed objects that are known to be damaged.
        judgement: What the running cluster should record.
    """

    spans: Sequence[Span]
    gaps: Sequence[Gap]
    damaged: Collection[str]
    judgement: Judgement

    @property
    def revision(self) -> int | None:
        """The last restorable revision, or None if no snapshot is usable."""
        return max((span.revision for span in self.spans), default=None)


@dataclass(slots=True)
class _SegmentChain:
    after: int
    end: int
    segments: list[tuple[str, SegmentName]]


def assess(listing: Listing, expected: ExpectedContents | None, reads: ReadResults) -> Assessment:
    """Return the restorable ranges and the findings. `expected` needs a running cluster."""
    recorded_sizes = expected.snapshot_sizes if expected else {}
    damaged = {
        name
        for name, size_bytes in listing.sizes.items()
        if name in reads.damaged
        or not size_bytes
        or recorded_sizes.get(name, size_bytes) != size_bytes
    }
    damaged -= reads.intact
    judgement = Judgement()
    if expected is not None:
        found = [*_find_damaged_objects(listing, expected, damaged, reads.found_by)]
        known = {old.name for old in expected.findings if old.name and not old.is_missing}
        damaged |= known.intersection(listing.sizes) - reads.intact
        if listing.is_complete:
            found += _find_missing_snapshots(listing, expected, damaged, reads.found_by)
            found += _find_missing_segments(listing, expected, reads.found_by)
        disproved = (
            old for old in expected.findings if _is_disproved(old, listing, expected, reads)
        )
        judgement = Judgement(Damage().add(found).findings, tuple(disproved))

    undamaged = listing.sizes.keys() - damaged
    usable = undamaged - reads.unreadable
    points = [point for point in listing.points if point.snapshot in usable]
    spans, gaps = _measure_coverage(points, _parse_segments(usable))
    if reads.unreadable:  # These objects extend no range, but they are not missing either.
        _, gaps = _measure_coverage(points, _parse_segments(undamaged))
        for snapshot in filter(None, map(parse_archive_name, reads.unreadable)):
            gaps = [gap for gap in gaps if gap.until > snapshot.revision]
    lost = [part for gap in gaps for part in _find_lost_parts(gap, listing, points)]
    return Assessment(spans, lost if listing.is_complete else [], damaged, judgement)


def add_verified_snapshots(
    judgement: Judgement, expected: ExpectedContents, reads: ReadResults
) -> Judgement:
    """Add the intact snapshots that the cluster has not verified, such as those before a restore.

    Each is reported as a disproved finding.
    """
    revisions = _filter_snapshots(expected, reads.intact - expected.snapshot_sizes.keys())
    newest = sorted(revisions, key=revisions.__getitem__)[-BACKUP_RECORDS:]
    doubts = (build_finding(name, 0, reads.found_by) for name in newest)
    return Judgement(judgement.found, (*judgement.disproved, *doubts))


def find_gaps(segments: Iterable[RevisionRange], after: int, end: int) -> Iterator[tuple[int, int]]:
    """Yield the ranges above `after` and up to `end` that none of the segments covers."""
    for segment in sorted(segments, key=lambda segment: segment.after):
        if after < segment.after and after < end:
            yield after, min(segment.after, end)
        after = max(after, segment.revision)
    if after < end:
        yield after, end


def _find_lost_parts(gap: Gap, listing: Listing, points: Sequence[TimelinePoint]) -> list[Gap]:
    """Return what remains of a gap without the changes that expired or were never uploaded."""
    if gap.until <= listing.floors.get(gap.timeline, -1):
        return []
    if gap.after is None:
        return [gap]
    # Until a snapshot follows the skipped revisions, the latest state cannot be restored.
    newest = max(point.revision for point in points if point.timeline_id == gap.timeline)
    skipped = [
        marker
        for marker in listing.skipped
        if marker.timeline == gap.timeline
        and marker.revision <= newest
        # A marker that does not know where it starts explains only the gap in which it ends.
        and (marker.after > 0 or marker.revision <= gap.until)
    ]
    return [Gap(gap.timeline, *part) for part in find_gaps(skipped, gap.after, gap.until)]


def _find_damaged_objects(
    listing: Listing, expected: ExpectedContents, damaged: Collection[str], found_by: Finder
) -> Iterator[DamageFinding]:
    for name in _filter_snapshots(expected, damaged):
        yield build_finding(name, 0, found_by)
    for name, segment in _filter_segments(expected, damaged).items():
        if segment.revision > listing.floors.get(expected.timeline, 0):
            yield build_finding(name, 0, found_by)


def _find_missing_snapshots(
    listing: Listing, expected: ExpectedContents, damaged: Collection[str], found_by: Finder
) -> Iterator[DamageFinding]:
    """Yield the absent snapshots that are newer than any usable one. Older ones may expire."""
    listed = _filter_snapshots(expected, listing.sizes)
    usable = [revision for name, revision in listed.items() if name not in damaged]
    needed = {
        name
        for name, revision in _filter_snapshots(expected, expected.snapshot_sizes).items()
        if revision > max(usable, default=-1)
    }
    if expected.snapshot is not None:
        needed.add(expected.snapshot)
    for name in sorted(needed - listed.keys()):
        if not any(is_same_snapshot(name, rewrapped) for rewrapped in listed):
            yield build_finding(name, 0, found_by, is_missing=True)


def _find_missing_segments(
    listing: Listing, expected: ExpectedContents, found_by: Finder
) -> Iterator[DamageFinding]:
    segments = _filter_segments(expected, listing.sizes).values()
    oldest_snapshot = min(_filter_snapshots(expected, listing.sizes).values(), default=0)
    start = max(oldest_snapshot, expected.after, listing.floors.get(expected.timeline, 0))
    for gap in find_gaps(segments, start, expected.revision):
        yield DamageFinding(
            "segment", None, expected.generation, *gap, 0, found_by, is_missing=True
        )


def _is_disproved(
    known: DamageFinding, listing: Listing, expected: ExpectedContents, reads: ReadResults
) -> bool:
    if known.name is not None:
        return known.name in reads.intact
    if known.kind == "snapshot":
        in_doubt = _filter_snapshots(expected, listing.sizes.keys() - reads.intact).values()
        was_read = listing.is_complete and bool(_filter_snapshots(expected, reads.intact))
        return was_read and not any(known.after < at <= known.revision for at in in_doubt)
    intact = _filter_segments(expected, reads.intact).values()
    return not any(find_gaps(intact, known.after, known.revision))


def _parse_segments(names: Iterable[str]) -> dict[str, SegmentName]:
    return {name: segment for name in sorted(names) if (segment := parse_segment_name(name))}


def _filter_segments(expected: ExpectedContents, names: Iterable[str]) -> dict[str, SegmentName]:
    return {
        name: segment
        for name, segment in _parse_segments(names).items()
        if get_segment_timeline(segment) == expected.timeline
    }


def _filter_snapshots(expected: ExpectedContents, names: Iterable[str]) -> dict[str, int]:
    return {
        name: snapshot.revision
        for name in names
        if (snapshot := parse_archive_name(name))
        and expected.timeline.startswith(snapshot.cluster_id)
        and snapshot.generation <= expected.generation
    }


def _measure_coverage(
    snapshots: Sequence[TimelinePoint], segments: Mapping[str, SegmentName]
) -> tuple[list[Span], list[Gap]]:
    """Return the revision ranges that can be restored, and the gaps between them.

    A snapshot without change segments is a range of one revision. Retention normally leaves such
    snapshots, so they do not count as gaps.
    """
    epochs: dict[tuple[str, int], tuple[list[TimelinePoint], dict[str, SegmentName]]]
    epochs = defaultdict(lambda: ([], {}))
    for point in sorted(snapshots, key=attrgetter("revision", "state_ms")):
        epochs[point.timeline_id, point.epoch][0].append(point)
    for name, segment in segments.items():
        epochs[get_segment_timeline(segment), segment.epoch][1][name] = segment
    spans = list[Span]()
    gaps = list[Gap]()
    for (timeline, _), (points, named) in sorted(epochs.items()):
        chains = _join_segments_into_chains(named)
        spans += sorted(
            _find_restorable_spans(points, chains), key=lambda span: span.snapshots[0].revision
        )
        # Retention can delete an abandoned timeline's snapshots before its segments.
        given_up = max((point.replaces.get(timeline, -1) for point in snapshots), default=-1)
        if points or chains[-1].end > given_up:
            gaps += _find_revision_gaps(timeline, points, chains)
    return spans, gaps


def _join_segments_into_chains(segments: Mapping[str, SegmentName]) -> list[_SegmentChain]:
    chains: list[_SegmentChain] = []
    for name, segment in sorted(segments.items(), key=lambda item: item[1].after):
        if not chains or segment.after > chains[-1].end:
            chains.append(_SegmentChain(segment.after, segment.after, []))
        if segment.revision > chains[-1].end:
            chains[-1].end = segment.revision
            chains[-1].segments.append((name, segment))
    return chains


def _find_restorable_spans(
    points: Sequence[TimelinePoint], chains: Sequence[_SegmentChain]
) -> Iterator[Span]:
    unchained = list(points)
    for chain in chains:
        if inside := [point for point in unchained if chain.after <= point.revision <= chain.end]:
            unchained = [
                point for point in unchained if not chain.after <= point.revision <= chain.end
            ]
            following = (item for item in chain.segments if item[1].revision > inside[0].revision)
            yield Span(tuple(inside), tuple(following))
    yield from (Span((point,)) for point in unchained)


def _find_revision_gaps(
    timeline: str, points: Sequence[TimelinePoint], chains: Sequence[_SegmentChain]
) -> Iterator[Gap]:
    if not chains:
        return
    first = chains[0]
    revisions = [point.revision for point in points]
    if not any(first.after <= revision <= first.segments[0][1].revision for revision in revisions):
        earlier = [revision for revision in revisions if revision < first.after]
        if earlier or not revisions:
            yield Gap(timeline, max(earlier, default=None), first.after)
    for previous, chain in pairwise(chains):
        # Before the first snapshot nothing can be restored, so nothing is missing there.
        if revisions and revisions[0] < chain.after:
            yield Gap(timeline, max(previous.end, revisions[0]), chain.after)
