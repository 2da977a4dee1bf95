"""Compute from object names which revisions can be restored. This module does no I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import pairwise
from operator import attrgetter

from .names import SegmentName
from .segments import get_segment_timeline
from .timelines import TimelinePoint


@dataclass(frozen=True, slots=True)
class Span:
    """A restorable range: snapshots, and the gap-free segments that follow the first one."""

    snapshots: tuple[TimelinePoint, ...]
    segments: tuple[tuple[str, SegmentName], ...] = ()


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
        """Describe the gap in one sentence for an operator."""
        if self.after is None:
            return f"no snapshot precedes the changes after revision {self.until}"
        return f"changes are missing from revision {self.after + 1} to {self.until}"


@dataclass(slots=True)
class _SegmentChain:
    after: int
    end: int
    segments: list[tuple[str, SegmentName]]


def measure_coverage(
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
    spans, gaps = list[Span](), list[Gap]()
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
    first, revisions = chains[0], [point.revision for point in points]
    if not any(first.after <= revision <= first.segments[0][1].revision for revision in revisions):
        earlier = [revision for revision in revisions if revision < first.after]
        if earlier or not revisions:
            yield Gap(timeline, max(earlier, default=None), first.after)
    for previous, chain in pairwise(chains):
        # Before the first snapshot nothing can be restored, so nothing is missing there.
        if revisions and revisions[0] < chain.after:
            yield Gap(timeline, max(previous.end, revisions[0]), chain.after)
