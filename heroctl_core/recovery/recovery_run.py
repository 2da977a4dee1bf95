"""Replay the stored changes for one recovery request, and check that they reach its target."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from ..backup.catalog import Catalog
from ..backup.names import SegmentName
from ..backup.position import ClusterPosition
from ..backup.segments import (
    SegmentStore,
    filter_segments_after_snapshot,
    get_segment_timeline,
)
from ..backup.timelines import (
    StateQuery,
    TimelinePoint,
    group_timelines,
    has_snapshot_before_target,
)
from ..base.clock import rfc3339
from ..crypto.keys import BackupKey
from ..errors import NoKey, RecoveryError, WrongKey
from ..snapshot.archive import outline
from .chain import RecoveryTarget
from .downloads import DownloadedSnapshot, Downloader, Reporter
from .replay import Replay, SegmentSource, load_snapshot_for_replay, measure_clock_offset
from .request import RecoveryRequest
from .selection import SnapshotSelector

_SECOND_END_MS: Final = 999  # a time in whole seconds stands for the end of that second
_LONG_REPLAY: Final = 100  # From this many segments on, the selection is reported in advance.


class RecoveryRun:
    """The recovery of one requested state, from its selected timeline and base snapshot."""

    def __init__(
        self,
        catalog: Catalog,
        downloader: Downloader,
        reporter: Reporter,
        request: RecoveryRequest,
        position: ClusterPosition | None,
        keys: Sequence[BackupKey],
    ) -> None:
        self._catalog = catalog
        self._reporter = reporter
        self._request = request
        self._keys = keys
        running = () if position is None else position.ancestry
        ancestry, position = (running, position) if request.prefer_running else ((), None)
        self._position = position
        self._query = StateQuery(
            request.at_ms, request.before, request.timeline, request.cluster_id, ancestry
        )
        if request.prefer_running or request.timeline is not None:
            running = ()
        self._selector = SnapshotSelector(catalog, downloader, reporter, self._query, running)
        self.timeline, self._base, self.download = self._selector.select()
        qualifier = "" if self._query.is_latest else " before the target"
        reporter.note(f"the newest archive{qualifier} is {self.download.label}")
        if position is not None and position.cluster_id[:12] != self.timeline.cluster_id:
            reporter.warn(
                f"this state is from cluster {self.timeline.cluster_id}, but the running cluster "
                f"is {position.cluster_id[:12]}"
            )

    def replay(self, *, is_continuous: bool) -> Replay:
        """Replay up to the target. Raises RecoveryError unless the result is the right state."""
        replay = self._replay_from_snapshot(self._base, self.download)
        at_ms = self._request.at_ms
        if at_ms == self._base.wall_ms + _SECOND_END_MS and not replay.applied:
            # Listings and the console show a snapshot by this second. It stays restorable by that
            # time after its change segments have expired, and the usual warning says where it ends.
            replay.behind_gap, is_continuous = 0, False
        destination = self.download.label.partition("/")[0]
        self._selector.check_no_better_snapshot(self.timeline, replay.revision, destination)
        replay.check_target_reached()
        if at_ms is not None and not self._request.snapshot_only:
            self._refuse_ambiguous_target_time(replay, at_ms)
            if not replay.is_at_target:
                self._check_stored_changes_reach_target_time(
                    replay, at_ms, is_continuous=is_continuous or replay.applied > 0
                )
        return replay

    def _replay_from_snapshot(
        self, base: TimelinePoint, download: DownloadedSnapshot, *, by_wall: bool = False
    ) -> Replay:
        manifest, request = outline(download.path).manifest, self._request
        source = SegmentSource(SegmentStore([]), {}, self._keys)
        if manifest.encryption is not None and not request.snapshot_only:
            source = self._list_segments(base)
        target = RecoveryTarget(request.before, request.at_ms)
        replay = Replay(download.path, manifest.header, source, target, by_wall_clock=by_wall)
        following = filter_segments_after_snapshot(source.current, manifest.header)
        if self._query.is_latest and len(following) >= _LONG_REPLAY:
            end = self.timeline.last
            self._reporter.note(
                f"timeline {self.timeline.id} ends at revision {end.revision} of "
                f"{rfc3339(end.state_ms)}; downloading {len(following)} change segments"
            )
        with self._reporter.track("replay change segments") as progress:
            replay.run(progress)
        return replay

    def _list_segments(self, base: TimelinePoint) -> SegmentSource:
        """List the segments between a snapshot and the target."""
        timeline_id, query, following = (
            self.timeline.id,
            self._query,
            self._find_next_snapshot(base),
        )
        end = query.before or (following.revision if following else None)

        def is_segment_needed_for_target(segment: SegmentName) -> bool:
            is_own = get_segment_timeline(segment) == timeline_id and (
                end is None or segment.after < end
            )
            return is_own or query.is_latest

        store = self._catalog.segments
        listed = store.list_after(base.cluster_id, base.revision, is_segment_needed_for_target)
        # The selection has decided against these. Segments of any other timeline lack a snapshot,
        # and show that the history continues beyond a gap.
        timelines = group_timelines(self._catalog.snapshot_points)
        rejected = {
            timeline.id for timeline in timelines if has_snapshot_before_target(timeline, query)
        }
        rejected.update(self.timeline.replaces)
        current = {
            name: segment
            for name, segment in listed.items()
            if get_segment_timeline(segment) == timeline_id
            or (query.timeline is None and get_segment_timeline(segment) not in rejected)
        }
        return SegmentSource(store, current, self._keys, is_segment_needed_for_target)

    def _find_next_snapshot(self, base: TimelinePoint) -> TimelinePoint | None:
        later = (point for point in self.timeline.snapshots if point.revision > base.revision)
        return next(later, None)

    def _refuse_ambiguous_target_time(self, replay: Replay, at_ms: int) -> None:
        """Refuse a time that selects different states by the audit log and by the wall clock."""
        points = self.timeline.points
        offsets = [measure_clock_offset(point.state_ms, point.wall_ms) for point in points]
        if not (replay.has_clock_offset or any(offsets)):
            return
        bases = [
            point
            for point, offset_ms in zip(points, offsets, strict=True)
            if point.snapshot is not None and point.state_ms + offset_ms <= at_ms
        ]
        for base in reversed(bases):
            if (download := self._selector.download(base)) is None:
                continue
            other = self._replay_from_snapshot(base, download, by_wall=True)
            if other.state.fingerprints() == replay.state.fingerprints():
                return
            raise RecoveryError(
                f"{rfc3339(at_ms)} is ambiguous: the audit log's time differed from the wall clock "
                "by more than a minute",
                hint=f"by the audit log: --before {replay.revision + 1:d}; by the wall clock: "
                f"--before {other.revision + 1:d}",
            )

    def _check_stored_changes_reach_target_time(
        self, replay: Replay, at_ms: int, *, is_continuous: bool
    ) -> None:
        """Warn or raise RecoveryError because the stored changes end before `at_ms`."""
        end = f"revision {replay.revision} of {rfc3339(replay.time_ms)}"
        is_complete = self._has_all_changes_until(replay, at_ms) if is_continuous else None
        if is_complete is None:
            self._reporter.warn(
                f"stored changes end at {end}: anything written between then and "
                f"{rfc3339(at_ms)} is not in this state"
            )
        elif not is_complete:
            raise RecoveryError(
                f"the changes up to {rfc3339(at_ms)} are not stored: they end at {end}",
                hint=f"to restore that state: --before {replay.revision + 1:d}",
            )

    def _has_all_changes_until(self, replay: Replay, at_ms: int) -> bool | None:
        """Return whether nothing changed between the result and `at_ms`, or None if unknown."""
        epoch, position = replay.header.epoch, self._position
        following = self._find_next_snapshot(self._base)
        if following is not None and following.epoch == epoch:
            download = self._selector.download(following)
            if download is not None:
                with suppress(NoKey, WrongKey):  # the restore itself does not need that key
                    later = load_snapshot_for_replay(download.path, self._keys)
                    return later.fingerprints() == replay.state.fingerprints()
        if position is None or position.revision is None:
            return None
        if (self.timeline.id, epoch) == (position.ancestry[-1], position.epoch):
            return replay.revision >= position.revision
        is_ancestor = self.timeline.id in position.ancestry and self._request.timeline is None
        if is_ancestor and position.restored_ms is not None and position.restored_ms <= at_ms:
            return False  # the cluster was restored before that time, and has stored nothing since
        return None
