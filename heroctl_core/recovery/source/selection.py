"""Select the timeline and base snapshot of a recovery, trusting only authenticated snapshots."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Sequence
from dataclasses import replace
from typing import Final

from ...backup.inventory.catalog import Catalog, StoredSnapshot, list_former_snapshots
from ...backup.inventory.segments import choose_copy_error
from ...backup.naming.names import ArchiveName
from ...backup.naming.timelines import (
    StateQuery,
    Timeline,
    TimelineConflict,
    TimelinePoint,
    filter_requested_points,
    group_timelines,
    refuse_takeover,
    select_snapshot,
    select_timeline,
)
from ...base.clock import rfc3339, rfc3339_ms
from ...base.formatting import shell_quote
from ...crypto.keys import BackupKey
from ...errors import (
    Damaged,
    HeroctlError,
    ObjectMissing,
    RecoveryError,
    StorageDenied,
    StorageError,
    StorageUnavailable,
    UnsupportedVersion,
    UsageError,
)
from ...snapshot.archive import outline
from ...values.timeline_ids import get_generation, shorten_id
from .downloads import DownloadedSnapshot, Downloader, Reporter, suggest_former_version
from .retired_keys import find_snapshot_with_newer_key
from .shortfalls import describe_unreadable, may_precede_target

_LIST_HINT: Final = "list all snapshots: heroctl snapshot list"


class SnapshotSelector:
    """Chooses the timeline (branch of history) and the snapshot that a recovery starts from.

    `running` lists the timelines in the history of a running cluster. It is not used to choose
    between timelines, only as proof that the running cluster's timeline was not replaced.
    `former_versions_option` is the option with which the running command would read deleted
    snapshots, if it has one.
    """

    def __init__(
        self,
        catalog: Catalog,
        downloader: Downloader,
        reporter: Reporter,
        query: StateQuery,
        running: Sequence[str] = (),
        *,
        keys: Sequence[BackupKey] = (),
        allow_older: bool = False,
        former_versions_option: str = "",
    ) -> None:
        self._former_versions_option = former_versions_option
        self._keys = keys
        self._allow_older = allow_older
        self._running = running
        self._discarded: list[StoredSnapshot] = []
        self._catalog = catalog
        self._downloader = downloader
        self._reporter = reporter
        self._query = query

    def select(self) -> tuple[Timeline, TimelinePoint, DownloadedSnapshot]:
        """Return the timeline, its newest snapshot up to the target, and that snapshot's file.

        The catalog has only unauthenticated manifests, so a damaged or forged object could cause a
        conflict or decide one. Each snapshot that the outcome depends on is therefore downloaded.
        One that fails authentication is discarded, and the selection is repeated.
        """
        while True:
            try:
                timeline = select_timeline(self._catalog.points, self._query)
                if timeline is not None:
                    refuse_takeover(timeline, self._catalog.points, self._running)
            except TimelineConflict as conflict:
                evidence = list(conflict.branches)
                for candidate in conflict.timelines:
                    if candidate.snapshots:
                        evidence.append(candidate.snapshots[-1])
                # A destination that stopped responding has not disproved its snapshots. Its outage
                # must not resolve the conflict in favor of the other timeline.
                if self._authenticate_snapshots(evidence) or self._has_download_failed():
                    raise build_timeline_conflict_error(self._catalog.cluster, conflict) from None
                continue
            if timeline is None:
                raise self._build_no_snapshot_error()
            base = select_snapshot(timeline, self._query)
            download = self.download(base)
            if download is None or self._discard_if_key_is_retired(base, download):
                continue
            if self._authenticate_snapshots(self._find_snapshots_that_decided_timeline(timeline)):
                self._report_skipped_snapshots(base)
                return timeline, base, download

    def download(self, point: TimelinePoint) -> DownloadedSnapshot | None:
        """Download the snapshot of a point. Discard it and return None if no copy is usable."""
        snapshot = self._catalog.snapshots.get(point.snapshot or "")
        if snapshot is None:
            return None
        download = self._downloader.download(snapshot)
        if download is None:
            self._catalog.discard(snapshot.name)
            # The manifest was read, so the time of the state is known.
            parsed = replace(snapshot.parsed, created_ms=point.state_ms)
            errors = list(self._downloader.errors[snapshot.name].values())
            self._discarded.append(replace(snapshot, parsed=parsed, errors=errors))
        return download

    def _discard_if_key_is_retired(self, base: TimelinePoint, download: DownloadedSnapshot) -> bool:
        """Discard `base` and return True if an earlier snapshot has a newer key.

        Anyone who has a leaked key could have forged `base` to look like the newest snapshot. A
        snapshot that the operator named is trusted. Discarding one is reported as possible loss.

        Raises:
            RecoveryError: The key is retired, and the request does not accept an older state.
        """
        if self._query.timeline == base.snapshot:
            return False
        others = [
            self._catalog.snapshots[str(point.snapshot)]
            for point in filter_requested_points(self._catalog.snapshot_points, self._query)
            if point != base and self._query.includes(point)
        ]
        others += self._catalog._list_omitted_snapshots()  # All recent generations may be forged.
        key_ids = outline(download.path).key_ids
        newer = find_snapshot_with_newer_key(self._keys, key_ids, others, self._downloader)
        if newer is None:
            return False
        text = (
            f"{download.label} has a retired key, although {newer.name} already has a newer one: "
            "it may be forged"
        )
        if not self._allow_older:
            name = shell_quote(str(base.snapshot))
            hint = f"skip it with --allow-older, or trust it with --timeline {name}"
            raise RecoveryError(text, hint=hint)
        self._reporter.report_possible_loss(f"{text}; it was skipped")
        self._catalog.discard(str(base.snapshot))
        return True

    def list_unreadable_snapshots(self, generation: int = 0) -> list[StoredSnapshot]:
        """Return the snapshots up to the target of which no copy could be used, newest first.

        Those after the target count too if they are from before `generation`, because they may show
        that their timeline was never replaced.
        """
        unread = [each for each in self._catalog.snapshots.values() if each.header is None]
        id_prefix = shorten_id(self._query.cluster_id)
        relevant = []
        for snapshot in (*self._discarded, *unread):
            name = snapshot.parsed
            is_earlier = name.generation < generation and name.cluster_id.startswith(id_prefix)
            if is_earlier or self._is_snapshot_closer_to_target(name, None):
                relevant.append(snapshot)
        return sorted(relevant, key=lambda each: (each.parsed.state, each.name), reverse=True)

    def _has_download_failed(self) -> bool:
        errors = (error for snapshot in self._discarded for error in snapshot.errors)
        return any(isinstance(error, StorageDenied | StorageUnavailable) for error in errors)

    def _authenticate_snapshots(self, points: Iterable[TimelinePoint]) -> bool:
        return all(self.download(point) for point in points if point.snapshot is not None)

    def _find_snapshots_that_decided_timeline(self, selected: Timeline) -> list[TimelinePoint]:
        """Return the snapshots whose claim to replace another timeline decided the selection.

        The result is empty if `selected` would also have been chosen without those claims.
        """
        points = self._catalog.points
        try:
            unaided = select_timeline(
                [replace(point, replaces={}) for point in points], self._query
            )
        except TimelineConflict:
            unaided = None
        if unaided is not None and unaided.id == selected.id:
            return []
        records = (timeline.newest_record for timeline in group_timelines(points))
        return [record for record in records if record is not None]

    def _is_snapshot_closer_to_target(self, name: ArchiveName, base: TimelinePoint | None) -> bool:
        query = self._query
        return (
            name.cluster == self._catalog.cluster
            and name.cluster_id.startswith(shorten_id(query.cluster_id))
            and may_precede_target(query, name)
            and (base is None or name.state > (get_generation(base.lineage), base.revision))
        )

    def _report_unreadable_snapshots(self, base: TimelinePoint | None) -> None:
        for snapshot in self._catalog.snapshots.values():
            if snapshot.header is not None:
                continue
            if not self._is_snapshot_closer_to_target(snapshot.parsed, base):
                continue
            for error in snapshot.errors:
                if isinstance(error, UnsupportedVersion):
                    raise error  # It may be the right snapshot, so an older one must not be used.
                if base is not None or not isinstance(error, StorageError):
                    self._reporter.warn(f"{error}: trying the next copy")

    def _list_noncurrent_snapshot_versions(self, base: TimelinePoint | None) -> list[str]:
        catalog = self._catalog
        storages = [
            location.snapshots
            for location in catalog.locations
            if location.name not in catalog.errors
        ]
        former = list_former_snapshots(
            storages, lambda name: self._is_snapshot_closer_to_target(name, base)
        )
        return [f"{storage.name}/{name}" for storage, name in former]

    def _report_skipped_snapshots(self, base: TimelinePoint) -> None:
        self._report_unreadable_snapshots(base)
        former = self._list_noncurrent_snapshot_versions(base)
        if former:
            text = f"the bucket keeps a former version with a newer state: {shlex.quote(former[0])}"
            option = self._former_versions_option
            self._reporter.warn(f"{text}; to use it, add {option}" if option else text)

    def _build_no_snapshot_error(self) -> HeroctlError:
        self._report_unreadable_snapshots(None)
        unreadable = self.list_unreadable_snapshots()
        for snapshot in unreadable:
            cause = choose_copy_error(snapshot.errors)
            if isinstance(cause, StorageDenied | StorageUnavailable):
                return describe_unreadable(cause, "this restore needs that snapshot", snapshot.name)
        # A destination that did not respond may well have the snapshot.
        for refusal in self._catalog.errors.values():
            return refusal
        error: Damaged | ObjectMissing = Damaged(
            "no stored copy of the snapshot is intact",
            hint="put another copy in its place; or list the others: heroctl snapshot list URL",
        )
        if not (unreadable or self._discarded):
            error = _explain_missing_snapshot(self._catalog, self._query)
        former = self._list_noncurrent_snapshot_versions(None)
        if former and self._former_versions_option:
            hint = f"the bucket keeps a former version: add {self._former_versions_option}"
            return type(error)(error.message, hint=hint)
        return suggest_former_version(error, former, self._reporter, "heroctl snapshot restore ")


def _explain_missing_snapshot(catalog: Catalog, query: StateQuery) -> ObjectMissing:
    where = ", ".join(location.name for location in catalog.locations)
    points = filter_requested_points(catalog.points, query)
    snapshots = [point for point in points if point.snapshot is not None]
    if not snapshots:
        return ObjectMissing(
            f"there is no matching snapshot of cluster {catalog.cluster} at {where}",
            hint=_build_missing_snapshot_hint(catalog, query),
        )
    # Earlier snapshots that belong to a rejected timeline cannot serve the target.
    snapshots = [point for point in snapshots if not query.includes(point)] or snapshots
    if query.at_ms is None:
        target = f"--before {query.before}"
        revision = min(point.revision for point in snapshots)
        first = f"revision {revision}"
        oldest = f"--before {revision + 1:d}"
        last = str(max(point.revision for point in points))
    else:
        target = f"--at {rfc3339(query.at_ms)}"
        first_ms = min(point.state_ms for point in snapshots)
        first = rfc3339(first_ms)
        oldest = f"--at {rfc3339_ms(first_ms)}"
        last = rfc3339(max(point.state_ms for point in points))
    return ObjectMissing(
        f"{target} is before the oldest snapshot at {where}",
        hint=f"the stored states range from {first} to {last}; heroctl backup timeline shows gaps; "
        f"or choose the oldest with {oldest}",
    )


def _build_missing_snapshot_hint(catalog: Catalog, query: StateQuery) -> str:
    if catalog.snapshot_points and query.timeline is not None:
        return f"the stored timelines are {_format_timelines(group_timelines(catalog.points))}"
    if catalog.snapshots:
        return _LIST_HINT
    if catalog.other_clusters:
        names = ", ".join(sorted(catalog.other_clusters))
        return f"there are archives of {names}: check cluster.name in server.yaml"
    return "no cluster has snapshots there: check bucket, prefix and path in backup.storage"


def build_timeline_conflict_error(
    cluster: str, conflict: TimelineConflict
) -> UsageError | RecoveryError:
    """Build the error for conflicting backup histories, listing the timelines to choose from."""
    timelines = conflict.timelines
    if conflict.branches:
        highest, newer = conflict.branches
        names = dict.fromkeys(
            _find_last_snapshot_before(timelines[0], end) for end in conflict.branches
        )
        options = " or ".join(f"--timeline {shell_quote(name)}" for name in names)
        return RecoveryError(
            f"timeline {timelines[0].id} has two histories: revision {newer.revision} "
            f"({rfc3339(newer.state_ms)}) was written after revision {highest.revision} "
            f"({rfc3339(highest.state_ms)}), so a disk was reverted",
            hint=f"choose a history by naming one of its snapshots: {options}",
        )
    cluster_ids = sorted({timeline.cluster_id for timeline in timelines})
    if len(cluster_ids) > 1:
        return UsageError(
            f"there are archives of {len(cluster_ids)} clusters called {cluster}: "
            f"{', '.join(cluster_ids)}",
            hint="choose with --confirm-cluster ID or --timeline ID: "
            + _format_timelines(timelines),
        )
    return RecoveryError(
        f"cluster {cluster} has {len(timelines)} conflicting timelines: "
        f"{_format_timelines(timelines)}",
        hint="choose one with --timeline ID",
    )


def _find_last_snapshot_before(timeline: Timeline, end: TimelinePoint) -> str:
    earlier = [
        point
        for point in timeline.snapshots
        if point.revision <= end.revision and point.state_ms <= end.state_ms
    ]
    return str((earlier or timeline.snapshots)[-1].snapshot)


def _format_timelines(timelines: Sequence[Timeline]) -> str:
    return "; ".join(map(_format_timeline, timelines))


def _format_timeline(timeline: Timeline) -> str:
    period = f"{rfc3339(timeline.first.state_ms)} to {rfc3339(timeline.last.state_ms)}"
    extent = period if timeline.snapshots else "no snapshot is left"
    return f"{timeline.id} ({extent}, revision {timeline.last.revision})"
