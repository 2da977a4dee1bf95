"""Select the timeline and the snapshot from which a restore starts. This module does no I/O.

Each snapshot, and the end of each change segment, is a `TimelinePoint`. A `Timeline` has the points
of one cluster between two offline restores, which share a cluster id and the last entry of their
lineage. Destinations hold several after a recovery, a rehearsal or a reinstallation:

    generation 1  o--o--o--o              generation 1  o--o--o--o--o--o--o
    generation 2            o--o--o       generation 2            o--o
    A recovery: 2 is selected.            A rehearsal beside production: a conflict.

Taking the highest generation would let one rehearsal take over `--latest`. A timeline therefore
loses only if there is evidence that it has ended, and an unclear result raises `TimelineConflict`
for the operator to decide. `select_timeline` applies these rules to a `StateQuery`, in order:

1. `filter_requested_points` keeps what the operator named. A name can also pick one history of a
   reverted disk, so that the writes that only the backups have can be restored.
2. `has_snapshot_before_target` finds the candidates, because a restore starts from a snapshot.
3. `find_running_timeline` prefers the timeline of the query's running cluster, and skips to rule 8.
4. `find_pruned_timelines` adds those whose early snapshots were deleted. Otherwise a rehearsal
   would become the only candidate for `--at`. If such a timeline wins, nothing is selected.
5. `find_surviving_timelines` drops those that have ended. One is *replaced* if another recorded it
   as given up, after a restore or `--accept-older`, and it has not grown since. Without a record,
   as after a forced bootstrap, it is *superseded* if it stopped when a later one started.
   That test allows `TAKEOVER_GRACE_MS` of overlap, and wrong clocks can mislead it.
6. `break_timeline_tie` prefers an ancestor of the running cluster or, for a past target, of the
   latest state. Exactly one timeline must remain.
7. `find_rival_timelines_without_snapshots` lets change segments alone cause a conflict. Otherwise a
   rehearsal would win once production's snapshots were lost.
8. `refuse_reverted_timeline` looks for two histories within the winner. It checks the starting
   snapshot as well as the last point: once a reverted disk's segments have overtaken the abandoned
   snapshot, a restore would start from that snapshot and silently skip them.

Upload times are never used, because copying a bucket changes them. The points are not
authenticated; recovery/source/selection.py verifies the snapshots on which the result depends.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Final

from ...services.backup_records.record_types import ReplacedTimelines
from ...values.timeline_ids import (
    Lineage,
    format_timeline_id,
    get_generation,
    list_ancestry,
    shorten_id,
)

# After a forced bootstrap, the old partition may keep writing until it notices.
TAKEOVER_GRACE_MS: Final = 5 * 60_000
_REPLACES_MAX: Final = 100  # One backup record has room for this many entries.


def read_replaced_timelines(
    record: ReplacedTimelines | None, timeline_id: str
) -> tuple[tuple[str, int], ...]:
    """Return the cluster histories (timelines) that `timeline_id` has replaced.

    Each entry has a timeline id and the highest revision that was given up. A `record` that belongs
    to another timeline is ignored; undoing a restore can bring back such a record.
    """
    if record is None or record["timeline"] != timeline_id:
        return ()
    return tuple(sorted(record["replaces"].items()))


def add_replaced_timelines(
    recorded: Iterable[tuple[str, int]], ends: Iterable[tuple[str, int, int]]
) -> dict[str, int]:
    """Return the `recorded` entries together with `ends`, each an id, a revision and a time.

    After many deploys, the record is full. The timelines that wrote last then take precedence, or
    `--accept-older` could not give up a rival with a low revision.
    """
    replaces = dict(recorded)
    ended_ms = {}
    for timeline_id, revision, time_ms in ends:
        replaces[timeline_id] = max(revision, replaces.get(timeline_id, 0))
        ended_ms[timeline_id] = time_ms
    oldest_first = sorted(replaces, key=lambda key: (ended_ms.get(key, 0), replaces[key]))
    return {key: replaces[key] for key in oldest_first[-_REPLACES_MAX:]}


@dataclass(frozen=True, slots=True)
class TimelinePoint:
    """A stored state: a snapshot, or the end of a change segment if `snapshot` is None.

    `state_ms` is the time of the audit log, which never decreases within one history. `wall_ms` is
    the writer's clock. `replaces` maps timeline ids to the highest revision that was given up.
    """

    cluster_id: str
    lineage: Lineage
    revision: int
    state_ms: int
    wall_ms: int
    snapshot: str | None = None
    replaces: Mapping[str, int] = field(default_factory=dict)
    epoch: int = 0

    @property
    def timeline_id(self) -> str:
        return format_timeline_id(self.cluster_id, *self.lineage[-1])


@dataclass(frozen=True, slots=True)
class Timeline:
    """The stored states of one cluster history between two offline restores, by revision."""

    points: tuple[TimelinePoint, ...]

    @property
    def first(self) -> TimelinePoint:
        return self.points[0]

    @property
    def last(self) -> TimelinePoint:
        return self.points[-1]

    @property
    def id(self) -> str:
        return self.first.timeline_id

    @property
    def cluster_id(self) -> str:
        return shorten_id(self.first.cluster_id)

    @property
    def generation(self) -> int:
        return get_generation(self.first.lineage)

    @property
    def snapshots(self) -> list[TimelinePoint]:
        return [point for point in self.points if point.snapshot is not None]

    @property
    def newest_record(self) -> TimelinePoint | None:
        """The newest snapshot with a `replaces` field. Old snapshots have none."""
        return next((point for point in reversed(self.points) if point.replaces), None)

    @property
    def replaces(self) -> Mapping[str, int]:
        record = self.newest_record
        return {} if record is None else record.replaces


@dataclass(frozen=True, slots=True)
class StateQuery:
    """The criteria that select a stored state. The default selects the latest one.

    `at_ms` and `before` limit the time and the revision. `timeline` is a timeline id, a prefix of
    one, or the name of a snapshot. `cluster_id` may be a prefix. `ancestry` lists the timelines of
    the running cluster, if that cluster breaks ties.
    """

    at_ms: int | None = None
    before: int | None = None
    timeline: str | None = None
    cluster_id: str = ""
    ancestry: tuple[str, ...] = ()

    @property
    def is_latest(self) -> bool:
        return self.at_ms is None and self.before is None

    def includes(self, point: TimelinePoint) -> bool:
        """Return whether the point lies at or before the target."""
        is_early = self.before is None or point.revision < self.before
        return is_early and (self.at_ms is None or point.state_ms <= self.at_ms)


class TimelineConflict(Exception):
    """The stored objects do not determine one history.

    `timelines` are the candidates. For a reverted disk there is only one, and `branches` holds a
    point of each of its two histories.
    """

    def __init__(
        self, timelines: Sequence[Timeline], branches: Sequence[TimelinePoint] = ()
    ) -> None:
        super().__init__(", ".join(timeline.id for timeline in timelines))
        self.timelines = timelines
        self.branches = branches


def group_timelines(points: Sequence[TimelinePoint]) -> list[Timeline]:
    """Group points by timeline, ordered by cluster id and generation.

    Of two points with the same revision and times, the one that is given first counts as newer.
    """
    groups: dict[str, list[TimelinePoint]] = defaultdict(list)
    order = attrgetter("revision", "state_ms", "wall_ms")
    for point in reversed(sorted(points, key=order, reverse=True)):  # noqa: C413 - reverses ties
        groups[point.timeline_id].append(point)
    timelines = [Timeline(tuple(group)) for group in groups.values()]
    return sorted(
        timelines, key=lambda timeline: (timeline.cluster_id, timeline.generation, timeline.id)
    )


def select_timeline(points: Sequence[TimelinePoint], query: StateQuery) -> Timeline | None:
    """Return the timeline that holds the requested state, or None if no snapshot precedes it.

    Raises:
        TimelineConflict: More than one history could be meant.
    """
    timelines = group_timelines(filter_requested_points(points, query))
    started = [timeline for timeline in timelines if has_snapshot_before_target(timeline, query)]
    if not started:
        return None
    selected = find_running_timeline(started, query)
    if selected is None:
        pruned = find_pruned_timelines(timelines, query)
        remaining = find_surviving_timelines(
            [timeline for timeline in timelines if timeline in (*started, *pruned)]
        )
        if len(remaining) > 1:
            remaining = break_timeline_tie(remaining, timelines, query)
        selected = require_single_timeline(remaining or started)
        if selected in pruned:
            return None
        if rivals := find_rival_timelines_without_snapshots(selected, timelines, query):
            raise TimelineConflict([*rivals, selected])
    refuse_reverted_timeline(selected, query)
    return selected


def refuse_takeover(
    selected: Timeline, points: Sequence[TimelinePoint], ancestry: Sequence[str]
) -> None:
    """Raise TimelineConflict if `selected` appears to have replaced a cluster that still runs."""
    for timeline in group_timelines(points):
        is_rival = timeline.cluster_id == selected.cluster_id and selected.id not in ancestry
        if is_rival and timeline.id in ancestry[-1:]:
            raise TimelineConflict([timeline, selected])


def select_snapshot(timeline: Timeline, query: StateQuery) -> TimelinePoint:
    """Return the newest snapshot of a selected timeline that does not lie after the target."""
    return [point for point in timeline.snapshots if query.includes(point)][-1]


def find_abandoned_points(
    points: Sequence[TimelinePoint], ancestry: Sequence[str]
) -> list[TimelinePoint]:
    """Return the stored states that a running cluster does not build on.

    `ancestry` lists the histories (timelines) that led to the cluster, oldest first. Only the
    states of the newest such timeline that has any backups are excluded from the result.
    """
    stored = {point.timeline_id for point in points}
    newest = next(
        (timeline_id for timeline_id in reversed(ancestry) if timeline_id in stored), None
    )
    return [point for point in points if point.timeline_id != newest]


def find_surviving_timelines(timelines: Sequence[Timeline]) -> list[Timeline]:
    """Return the timelines that no other one has replaced or superseded."""
    # Deploys may leave hundreds of timelines, which are too many to compare each pair.
    named_by: dict[str, list[Timeline]] = defaultdict(list)
    for new in timelines:
        for timeline_id in new.replaces:
            named_by[timeline_id].append(new)
    remaining = [
        old for old in timelines if not any(is_replaced(old, new) for new in named_by[old.id])
    ]
    return [old for old in remaining if not any(is_superseded(old, new) for new in remaining)]


def filter_requested_points(
    points: Sequence[TimelinePoint], query: StateQuery
) -> list[TimelinePoint]:
    """Keep the points of the cluster id and the timeline that the operator named.

    A snapshot name also picks one of the two histories that a reverted disk leaves in a timeline.
    If the history with the highest revision has only change segments after the fork, the last
    snapshot that both share picks it.
    """
    prefix = shorten_id(query.cluster_id)
    points = [point for point in points if point.cluster_id.startswith(prefix)]
    if query.timeline is None:
        return points
    anchor = next((point for point in points if point.snapshot == query.timeline), None)
    if anchor is None:
        return [point for point in points if point.timeline_id.startswith(query.timeline)]
    history = [
        point
        for point in points
        if point.timeline_id == anchor.timeline_id
        and not (is_time_reversed(point, anchor) or is_time_reversed(anchor, point))
    ]
    highest = max(history, key=attrgetter("revision"))
    branch = [point for point in history if not is_time_reversed(point, highest)]
    has_later_snapshot = any(
        point.snapshot and point.revision > anchor.revision for point in branch
    )
    return history if has_later_snapshot else branch


def has_snapshot_before_target(timeline: Timeline, query: StateQuery) -> bool:
    return any(map(query.includes, timeline.snapshots))


def find_pruned_timelines(timelines: Sequence[Timeline], query: StateQuery) -> list[Timeline]:
    """Return the cluster histories that existed at the target time but lost its snapshots.

    Retention has left only later snapshots of these histories (timelines), but a snapshot of
    another timeline proves that they existed. They must remain candidates, or a rehearsal cluster
    would be selected once the older production snapshots are deleted.
    """
    if query.at_ms is None:
        return []
    earlier = (
        point for timeline in timelines for point in timeline.snapshots if query.includes(point)
    )
    known = {
        timeline_id
        for point in earlier
        for timeline_id in (*list_ancestry(point.cluster_id, point.lineage), *point.replaces)
    }
    # A restore exceeds every stored generation. A timeline that has replaced one of the same or a
    # higher generation therefore ran beside it, and did so with --accept-older.
    known.update(
        winner.id
        for rival in timelines
        if has_snapshot_before_target(rival, query)
        for winner in timelines
        if winner.cluster_id == rival.cluster_id
        and winner.generation <= rival.generation
        and is_replaced(rival, winner)
    )
    existing = (timeline for timeline in timelines if timeline.id in known and timeline.snapshots)
    return [timeline for timeline in existing if not has_snapshot_before_target(timeline, query)]


def find_rival_timelines_without_snapshots(
    selected: Timeline, timelines: Sequence[Timeline], query: StateQuery
) -> list[Timeline]:
    """Return the cluster histories without snapshots that conflict with `selected`.

    Such a history (timeline) cannot be restored, but its change segments can prove that `selected`
    is only a rehearsal.
    """
    started = [timeline for timeline in timelines if has_snapshot_before_target(timeline, query)]
    return [
        orphan
        for orphan in timelines
        if not orphan.snapshots
        and orphan.cluster_id == selected.cluster_id
        and not may_descend_from(orphan, selected)
        and not any(is_replaced(orphan, new) or is_superseded(orphan, new) for new in started)
    ]


def may_descend_from(timeline: Timeline, ancestor: Timeline) -> bool:
    """Return whether the cluster history `timeline` may have been restored from `ancestor`."""
    lineage = timeline.last.lineage
    is_lineage_unknown = len(lineage) == 1  # Without the key, only the segment's name is known.
    return timeline.generation > ancestor.generation and (
        is_lineage_unknown or ancestor.id in list_ancestry(timeline.cluster_id, lineage)
    )


def find_running_timeline(timelines: Sequence[Timeline], query: StateQuery) -> Timeline | None:
    """Return the current history (timeline) of the running cluster, or None."""
    return next((timeline for timeline in timelines if timeline.id in query.ancestry[-1:]), None)


def is_replaced(old: Timeline, new: Timeline) -> bool:
    """Return whether the cluster history `new` explicitly replaces all of `old`.

    This is false if `old` has gained revisions since `new` recorded the replacement.
    """
    return new.replaces.get(old.id, -1) >= old.last.revision


def is_superseded(old: Timeline, new: Timeline) -> bool:
    """Return whether the cluster history `new` implicitly took over from `old`.

    This applies if `new` has no record of replacing `old`, but started later, and `old` then
    stopped.
    """
    return (
        old.cluster_id == new.cluster_id
        and old.id not in new.replaces
        and (old.generation, old.first.wall_ms) < (new.generation, new.first.wall_ms)
        and has_timeline_stopped_at_takeover(old, new)
    )


def has_timeline_stopped_at_takeover(old: Timeline, new: Timeline) -> bool:
    """Return whether the cluster history `old` ended by the time that `new` started.

    An overlap of TAKEOVER_GRACE_MS is allowed, in either the state machine's time or wall-clock
    time.
    """
    overlap_ms = min(old.last.state_ms - new.first.state_ms, old.last.wall_ms - new.first.wall_ms)
    return overlap_ms <= TAKEOVER_GRACE_MS


def break_timeline_tie(
    tied: Sequence[Timeline], timelines: Sequence[Timeline], query: StateQuery
) -> list[Timeline]:
    """Narrow conflicting cluster histories to the running cluster's newest ancestor.

    Without that ancestry, a query for a time or a revision uses the ancestors of the latest stored
    history. A query for the latest state has no such fallback. If none of `tied` is an ancestor,
    all are returned, and the conflict remains.
    """
    ancestry = query.ancestry
    if not ancestry and not query.is_latest:
        latest = find_surviving_timelines(
            [timeline for timeline in timelines if timeline.snapshots]
        )
        if len(latest) == 1:
            ancestry = list_ancestry(latest[0].cluster_id, latest[0].last.lineage)
    ancestors = [timeline for timeline in tied if timeline.id in ancestry]
    return ancestors[-1:] or list(tied)


def require_single_timeline(timelines: Sequence[Timeline]) -> Timeline:
    """Return the only timeline, or raise TimelineConflict."""
    if len(timelines) != 1:
        raise TimelineConflict(timelines)
    return timelines[0]


def refuse_reverted_timeline(timeline: Timeline, query: StateQuery) -> None:
    """Raise TimelineConflict if the backups show that a node's disk was rolled back.

    After a rollback, a lower revision has a later time than a higher revision. The comparison is
    made with both the last stored state up to the restore target and the snapshot that the restore
    would start from. Revisions that an operator discarded with `--accept-older` are ignored.
    """
    *earlier, last = filter(query.includes, timeline.points)
    abandoned_revision = timeline.replaces.get(timeline.id, -1)
    for highest in (last, select_snapshot(timeline, query)):
        newer = [
            point
            for point in earlier
            if is_time_reversed(point, highest)
            and not point.revision <= abandoned_revision < highest.revision
        ]
        if newer:
            raise TimelineConflict([timeline], (highest, newer[-1]))


def is_time_reversed(lower: TimelinePoint, higher: TimelinePoint) -> bool:
    """Return whether `lower` has a lower revision but a later state time than `higher`."""
    return lower.revision < higher.revision and lower.state_ms > higher.state_ms
