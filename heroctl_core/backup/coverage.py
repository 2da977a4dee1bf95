"""Work out from names which revisions can be restored, and which are missing. Pure."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from operator import attrgetter

from .names import SegmentName
from .segments import get_segment_timeline
from .timelines import Point


@dataclass(frozen=True, slots=True)
class Span:
    """Snapshots and the unbroken chain of segments that follows the first, in revision order."""

    snapshots: tuple[Point, ...]
    segments: tuple[tuple[str, SegmentName], ...] = ()


@dataclass(frozen=True, slots=True)
class Gap:
    """Missing changes, above revision `after` and up to `until`, which later segments need.

    `after` is None if the segments that follow `until` have no snapshot at all.
    """

    timeline: str
    after: int | None
    until: int

    def describe(self) -> str:
        """Return one sentence for an operator."""
        if self.after is None:
            return f"no snapshot precedes the changes after revision {self.until}"
        return f"changes are missing from revision {self.after + 1} to {self.until}"


@dataclass(slots=True)
class _Chain:
    after: int
    end: int
    segments: list[tuple[str, SegmentName]]


def measure_coverage(
    snapshots: Sequence[Point], segments: Mapping[str, SegmentName]
) -> tuple[list[Span], list[Gap]]:
    """Return the restorable spans and the gaps, by timeline and revision.

    A snapshot without segments is a span of one state. Retention leaves those, so they do not count
    as gaps.
    """
    epochs: dict[tuple[str, int], tuple[list[Point], dict[str, SegmentName]]]
    epochs = defaultdict(lambda: ([], {}))
    for point in sorted(snapshots, key=attrgetter("revision", "state_ms")):
        epochs[point.timeline_id, point.epoch][0].append(point)
    for name, segment in segments.items():
        epochs[get_segment_timeline(segment), segment.epoch][1][name] = segment
    spans, gaps = list[Span](), list[Gap]()
    for (timeline, _), (points, named) in sorted(epochs.items()):
        chains = _join_segments(named)
        spans += sorted(_find_spans(points, chains), key=lambda span: span.snapshots[0].revision)
        # Retention can delete an abandoned timeline's snapshots before its segments.
        given_up = max((point.replaces.get(timeline, -1) for point in snapshots), default=-1)
        if points or chains[-1].end > given_up:
            gaps += _find_gaps(timeline, points, chains)
    return spans, gaps


def _join_segments(segments: Mapping[str, SegmentName]) -> list[_Chain]:
    chains: list[_Chain] = []
    for name, segment in sorted(segments.items(), key=lambda item: item[1].after):
        if not chains or segment.after > chains[-1].end:
            chains.append(_Chain(segment.after, segment.after, []))
        if segment.revision > chains[-1].end:
            chains[-1].end = segment.revision
            chains[-1].segments.append((name, segment))
    return chains


def _find_spans(points: Sequence[Point], chains: Sequence[_Chain]) -> Iterator[Span]:
    alone = list(points)
    for chain in chains:
        if inside := [each for each in alone if chain.after <= each.revision <= chain.end]:
            alone = [each for each in alone if not chain.after <= each.revision <= chain.end]
            following = (item for item in chain.segments if item[1].revision > inside[0].revision)
            yield Span(tuple(inside), tuple(following))
    yield from (Span((point,)) for point in alone)


def _find_gaps(timeline: str, points: Sequence[Point], chains: Sequence[_Chain]) -> Iterator[Gap]:
    if not chains:
        return
    first, revisions = chains[0], [point.revision for point in points]
    if not any(first.after <= each <= first.segments[0][1].revision for each in revisions):
        earlier = [each for each in revisions if each < first.after]
        if earlier or not revisions:
            yield Gap(timeline, max(earlier, default=None), first.after)
    for previous, chain in pairwise(chains):
        # Before the first snapshot nothing can be restored, so nothing is missing there.
        if revisions and revisions[0] < chain.after:
            yield Gap(timeline, max(previous.end, revisions[0]), chain.after)
