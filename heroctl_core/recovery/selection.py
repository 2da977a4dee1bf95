"""Apply the selection rule to a catalog, and trust only the snapshots that authenticate."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from ..backup.catalog import Catalog, list_former_snapshots
from ..backup.names import ArchiveName
from ..backup.timelines import (
    Point,
    Query,
    Timeline,
    TimelineConflict,
    filter_requested,
    group_timelines,
    select_snapshot,
    select_timeline,
)
from ..base.clock import rfc3339
from ..base.formatting import shell_quote
from ..errors import (
    Damaged,
    HeroctlError,
    ObjectMissing,
    RecoveryError,
    UnsupportedVersion,
    UsageError,
)
from .downloads import Download, Downloader, Reporter, suggest_former

_LIST_HINT: Final = "look at all of them: heroctl snapshot list"


class Selector:
    """Select the timeline and the base snapshot for one query."""

    def __init__(
        self, catalog: Catalog, downloader: Downloader, reporter: Reporter, query: Query
    ) -> None:
        self._catalog = catalog
        self._downloader = downloader
        self._reporter = reporter
        self._query = query
        self._has_rejected = False

    def select(self) -> tuple[Timeline, Point, Download]:
        """Return the timeline, its newest snapshot up to the target, and that snapshot's file.

        A snapshot that fails authentication is discarded, and the selection is repeated.
        """
        while True:
            try:
                timeline = select_timeline(self._catalog.points, self._query)
            except TimelineConflict as conflict:
                evidence = [*conflict.branches, *(t.snapshots[-1] for t in conflict.timelines)]
                # A destination that stopped answering has not disproved its snapshots.
                if self._authenticate(evidence) or self._downloader.errors:
                    raise explain_conflict(self._catalog.cluster, conflict) from None
                continue
            if timeline is None:
                raise self._explain_absence()
            base = select_snapshot(timeline, self._query)
            download = self.download(base)
            if download is not None and self._authenticate(self._find_deciding_records(timeline)):
                self._report_skipped(base)
                return timeline, base, download

    def download(self, point: Point) -> Download | None:
        """Download the snapshot of a point. Discard it and return None if no copy is usable."""
        snapshot = self._catalog.snapshots.get(point.snapshot or "")
        if snapshot is None:
            return None
        download = self._downloader.download(snapshot)
        if download is None:
            self._has_rejected = True
            self._catalog.discard(snapshot.name)
        return download

    def _authenticate(self, points: Iterable[Point]) -> bool:
        return all(self.download(point) for point in points if point.snapshot is not None)

    def _find_deciding_records(self, selected: Timeline) -> list[Point]:
        """Return the snapshots with a `replaces` field, if the result depends on those fields."""
        points = self._catalog.points
        try:
            unaided = select_timeline([replace(each, replaces={}) for each in points], self._query)
        except TimelineConflict:
            unaided = None
        if unaided is not None and unaided.id == selected.id:
            return []
        records = (timeline.newest_record for timeline in group_timelines(points))
        return [record for record in records if record is not None]

    def _is_wanted(self, name: ArchiveName, base: Point | None) -> bool:
        """Return whether, judging by its name, a snapshot would have been a better base."""
        query = self._query
        return (
            name.cluster == self._catalog.cluster
            and name.cluster_id.startswith(query.cluster_id[:12])
            and (query.at_ms is None or name.created_ms <= query.at_ms)
            and (query.before is None or name.revision < query.before)
            and (base is None or name.state > (base.lineage[-1][0], base.revision))
        )

    def _report_unreadable(self, base: Point | None) -> None:
        for snapshot in self._catalog.snapshots.values():
            if snapshot.header is None and self._is_wanted(snapshot.parsed, base):
                self._has_rejected = True
                for storage, error in zip(snapshot.storages, snapshot.errors, strict=True):
                    if isinstance(error, UnsupportedVersion):
                        raise error
                    self._downloader.report_failure(storage, error)

    def _list_former(self, base: Point | None) -> list[str]:
        catalog = self._catalog
        storages = [each.snapshots for each in catalog.locations if each.name not in catalog.errors]
        former = list_former_snapshots(storages, lambda name: self._is_wanted(name, base))
        return [f"{storage.name}/{name}" for storage, name in former]

    def _report_skipped(self, base: Point) -> None:
        for error in self._catalog.errors.values():
            self._reporter.warn(f"{error}: it may have a newer archive")
        self._report_unreadable(base)
        for name in self._list_former(base)[:1]:
            self._reporter.warn(f"a former version has a newer state: {shlex.quote(name)}")

    def _explain_absence(self) -> HeroctlError:
        self._report_unreadable(None)
        # A destination that did not answer may well have the snapshot.
        for refusal in (*self._downloader.errors.values(), *self._catalog.errors.values()):
            return refusal
        error: Damaged | ObjectMissing = Damaged("no copy is whole", hint=_LIST_HINT)
        if not self._has_rejected:
            catalog = self._catalog
            where = ", ".join(location.name for location in catalog.locations)
            error = ObjectMissing(
                f"there is no such archive of cluster {catalog.cluster} at {where}",
                hint=_suggest_correction(catalog, self._query),
            )
        former = self._list_former(None)
        return suggest_former(error, former, self._reporter, "heroctl snapshot restore ")


def _suggest_correction(catalog: Catalog, query: Query) -> str:
    points = catalog.snapshot_points
    requested = filter_requested(points, query)
    if requested and query.at_ms is not None:
        oldest_ms = min(point.state_ms for point in requested)
        return f"the oldest is of {rfc3339(oldest_ms)}, and --at says {rfc3339(query.at_ms)}"
    if requested:
        oldest = min(point.revision for point in requested)
        return f"the oldest is of revision {oldest}, and --before says {query.before}"
    if points and query.timeline is not None:
        return f"the stored timelines are {_describe_all(group_timelines(catalog.points))}"
    if catalog.snapshots:
        return _LIST_HINT
    if catalog.other_clusters:
        names = ", ".join(sorted(catalog.other_clusters))
        return f"there are archives of {names}: is cluster.name in server.yaml right?"
    return "nor of any other: are bucket, prefix and path of backup.storage right?"


def explain_conflict(cluster: str, conflict: TimelineConflict) -> UsageError | RecoveryError:
    """Return the refusal for a conflict. It lists the candidates without recommending one."""
    timelines = conflict.timelines
    if conflict.branches:
        highest, newer = conflict.branches
        names = dict.fromkeys(_find_anchor(timelines[0], end) for end in conflict.branches)
        options = " or ".join(f"--timeline {shell_quote(name)}" for name in names)
        return RecoveryError(
            f"timeline {timelines[0].id} has two histories: revision {newer.revision} "
            f"({rfc3339(newer.state_ms)}) was written after revision {highest.revision} "
            f"({rfc3339(highest.state_ms)}), so a disk was reverted",
            hint=f"choose one by a snapshot: {options}",
        )
    cluster_ids = sorted({timeline.cluster_id for timeline in timelines})
    if len(cluster_ids) > 1:
        return UsageError(
            f"there are archives of {len(cluster_ids)} clusters called {cluster}: "
            f"{', '.join(cluster_ids)}",
            hint=f"choose with --confirm-cluster ID or --timeline ID: {_describe_all(timelines)}",
        )
    return RecoveryError(
        f"cluster {cluster} has {len(timelines)} conflicting timelines: {_describe_all(timelines)}",
        hint="choose one with --timeline ID",
    )


def _find_anchor(timeline: Timeline, end: Point) -> str:
    """Return the name of the last snapshot in the history that leads to `end`."""
    earlier = [
        point
        for point in timeline.snapshots
        if point.revision <= end.revision and point.state_ms <= end.state_ms
    ]
    return str((earlier or timeline.snapshots)[-1].snapshot)


def _describe_all(timelines: Sequence[Timeline]) -> str:
    return "; ".join(
        f"{each.id} ({rfc3339(each.first.state_ms)} to {rfc3339(each.last.state_ms)}, "
        f"revision {each.last.revision})"
        for each in timelines
    )
