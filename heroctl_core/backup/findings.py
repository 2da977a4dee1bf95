"""Compare what was read at a destination with what the cluster expects there. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import pairwise
from typing import Any, Protocol

from ..catalogue.damage import Damage, DamageFinding, Finder, parse_finding
from ..values.value import build_dataclass
from .names import SegmentName, parse_archive_name, parse_segment_name, strip_version
from .retention import DAY_MS
from .segments import get_segment_timeline


class RevisionRange(Protocol):
    """Anything that holds the revisions above `after`, up to `revision`."""

    @property
    def after(self) -> int: ...

    @property
    def revision(self) -> int: ...


@dataclass(frozen=True, slots=True)
class ExpectedContents:
    """What a destination holds according to the cluster's records.

    Read it before the destination is listed, so that a concurrent upload does not look lost.

    Attributes:
        timeline: The id of the cluster's timeline.
        generation: The generation of that timeline.
        snapshot: The name of the newest snapshot that was stored there.
        after: The revision that precedes the uploaded changes.
        revision: The last revision of the uploaded changes, or 0 without continuous backup.
        findings: What is already known to be damaged or lost.
    """

    timeline: str
    generation: int
    snapshot: str | None = None
    after: int = 0
    revision: int = 0
    findings: tuple[DamageFinding, ...] = ()


@dataclass(slots=True)
class ObservedContents:
    """The names of the objects that were listed at a destination, by the result of reading them.

    Attributes:
        intact: The objects that were authenticated.
        damaged: The objects whose content is wrong.
        unchecked: The objects that could not be read or decrypted, and may be intact.
        is_complete: Whether the listings succeeded, so that an absent object is really missing.
        expired: By timeline, the revision up to which segments are outside the recovery window.
    """

    intact: set[str] = field(default_factory=set)
    damaged: set[str] = field(default_factory=set)
    unchecked: set[str] = field(default_factory=set)
    is_complete: bool = False
    expired: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Judgement:
    """The findings that an observation proves, and the known ones that it disproves."""

    found: tuple[DamageFinding, ...] = ()
    disproved: tuple[DamageFinding, ...] = ()


def parse_expectation(body: Mapping[str, Any]) -> ExpectedContents:
    """Parse an expectation from the API."""
    findings = tuple(map(parse_finding, body["findings"]))
    return build_dataclass(ExpectedContents, {**body, "findings": findings})


def build_finding(
    name: str, found_ms: int, found_by: Finder, *, is_missing: bool = False
) -> DamageFinding:
    """Return the finding that the snapshot or change segment called `name` is damaged or lost."""
    if (segment := parse_segment_name(name)) is not None:
        extent = segment.generation, segment.after, segment.revision
        return DamageFinding("segment", name, *extent, found_ms, found_by, is_missing)
    snapshot = parse_archive_name(name)
    assert snapshot is not None, name
    extent = snapshot.generation, snapshot.revision - 1, snapshot.revision
    return DamageFinding("snapshot", name, *extent, found_ms, found_by, is_missing)


def is_plausible(finding: DamageFinding) -> bool:
    """Return whether a client's finding is one that `judge_observation` could have produced."""
    if (name := finding.name) is None:
        is_new = finding.lost_until is None and finding.lost_ms is None
        return is_new and finding.after < finding.revision
    if not (parse_segment_name(name) or parse_archive_name(name)) or name != strip_version(name):
        return False
    origin = finding.found_ms, finding.found_by
    return finding == build_finding(name, *origin, is_missing=finding.is_missing)


def judge_observation(
    expected: ExpectedContents, seen: ObservedContents, found_by: Finder
) -> Judgement:
    """Return what an observation proves and disproves. The cluster dates the new findings."""
    damaged = [
        *_filter_segments(expected, seen.damaged),
        *_filter_snapshots(expected, seen.damaged),
    ]
    found = [
        finding
        for finding in (build_finding(name, 0, found_by) for name in damaged)
        if finding.kind == "snapshot" or finding.revision > seen.expired.get(expected.timeline, 0)
    ]
    if seen.is_complete:
        found += _find_missing_objects(expected, seen, found_by)
    disproved = (known for known in expected.findings if _is_disproved(known, expected, seen))
    return Judgement(Damage().add(found).findings, tuple(disproved))


def _find_missing_objects(
    expected: ExpectedContents, seen: ObservedContents, found_by: Finder
) -> Iterator[DamageFinding]:
    listed = seen.intact | seen.damaged | seen.unchecked
    if expected.snapshot is not None and expected.snapshot not in listed:
        yield build_finding(expected.snapshot, 0, found_by, is_missing=True)
    segments = _filter_segments(expected, listed).values()
    snapshots = _filter_snapshots(expected, listed).values()
    expired = seen.expired.get(expected.timeline, 0)
    start = max(min(snapshots, default=0), expected.after, expired)
    for gap in find_gaps(segments, start, expected.revision):
        yield DamageFinding(
            "segment", None, expected.generation, *gap, 0, found_by, is_missing=True
        )


def _is_disproved(known: DamageFinding, expected: ExpectedContents, seen: ObservedContents) -> bool:
    if known.name is not None:
        return known.name in seen.intact
    if known.kind == "snapshot":
        in_doubt = _filter_snapshots(expected, seen.damaged | seen.unchecked).values()
        return seen.is_complete and not any(known.after < at <= known.revision for at in in_doubt)
    intact = _filter_segments(expected, seen.intact).values()
    return not any(find_gaps(intact, known.after, known.revision))


def find_gaps(segments: Iterable[RevisionRange], after: int, end: int) -> Iterator[tuple[int, int]]:
    """Yield the ranges above `after` and up to `end` that none of the segments covers."""
    for segment in sorted(segments, key=lambda segment: segment.after):
        if after < segment.after and after < end:
            yield after, min(segment.after, end)
        after = max(after, segment.revision)
    if after < end:
        yield after, end


def find_latest_window_start_ms(windows: Iterable[tuple[int, int]], now_ms: int) -> int:
    """Return the latest start that the recovery window may ever have had.

    `windows` has the time and the `keep_days` of each snapshot, which applied at most until the
    next one. Changes that expired under a shorter window do not come back when it is raised.
    """
    pairs = pairwise([*sorted(windows), (now_ms, 0)])
    starts = (min(end_ms, now_ms) - days * DAY_MS for (_, days), (end_ms, _) in pairs if days)
    return max(starts, default=0)


def _filter_segments(expected: ExpectedContents, names: Collection[str]) -> dict[str, SegmentName]:
    """Return the change segments of the cluster's timeline, by name."""
    return {
        name: segment
        for name in names
        if (segment := parse_segment_name(name))
        and get_segment_timeline(segment) == expected.timeline
    }


def _filter_snapshots(expected: ExpectedContents, names: Collection[str]) -> dict[str, int]:
    """Return the revisions of the cluster's snapshots, by name."""
    return {
        name: snapshot.revision
        for name in names
        if (snapshot := parse_archive_name(name))
        and expected.timeline.startswith(snapshot.cluster_id)
        and snapshot.generation <= expected.generation
    }
