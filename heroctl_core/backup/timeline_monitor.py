"""Keep the leader's timeline the one that `restore --latest` selects, or raise an alert.

Before a snapshot, the leader records which other timelines a restore or `--accept-older` has given
up. After each snapshot and every hour, it applies the selection rule to what is stored.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from ..base.clock import Clock
from ..catalogue.backup_records import Run, RunState
from ..catalogue.backups import CONFLICT, ORIGIN, REPLACES, Backups
from ..crypto.keys import BackupKey
from ..errors import HeroctlError, StorageDenied
from ..raft.interface import Replicator
from .catalog import Catalog, Location, ManifestCache
from .scheduler import is_active_leader
from .stored_archives import call_in_parallel
from .timelines import (
    Point,
    Query,
    Timeline,
    TimelineConflict,
    find_survivors,
    group_timelines,
    list_ancestry,
    read_replaces,
    refuse_reverted,
)

CHECK_EVERY_S: Final = 3600.0
REQUESTED_BY: Final = "timeline check"
_LIST_TIMEOUT_S: Final = 10.0
_REPLACES_MAX: Final = 100  # so many entries fit into one backup record
_RIVALS_NAMED: Final = 3
_REVISION_MAX: Final = 2**53  # listings are not authenticated, and no cluster gets this far

# Starts a new epoch with the same rows, above every given pair of revision and time.
Advance = Callable[[Sequence[tuple[int, int]]], None]

log: Final = logging.getLogger("heroctl.backup")


@dataclass(frozen=True, slots=True)
class _Survey:
    """The timelines at the locations that answered, and the errors of the others."""

    timelines: Sequence[Timeline]
    errors: Sequence[HeroctlError]

    def find(self, timeline_id: str) -> Timeline | None:
        return next((each for each in self.timelines if each.id == timeline_id), None)


class TimelineMonitor:
    """The timeline duties of one node while it leads. Thread-safe."""

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        locations: Sequence[Location],
        keys: Sequence[BackupKey],
        clock: Clock,
        advance: Advance,
        *,
        cluster: str,
        node: str,
    ) -> None:
        self._replicator = replicator
        self._backups = backups
        self._locations = locations
        self._keys = keys
        self._clock = clock
        self._advance = advance
        self._cluster = cluster
        self._node = node
        self._lock = threading.Lock()
        self._manifests: ManifestCache = {}
        self._checked_snapshot: str | None = None
        self._next_check_s = self._next_request_s = 0.0

    def prepare_snapshot(self, run: Run) -> None:
        """Update the `replaces` record that the snapshot of `run` will carry."""
        if run.accepts_older:
            self._accept_older()
        elif (epoch := self._replicator.machine.epoch) > 1:
            record = self._backups.record(REPLACES) or {}
            if (record.get("timeline"), record.get("epoch")) != (self._read_ancestry()[-1], epoch):
                self._record_restore(epoch)

    def _accept_older(self) -> None:
        survey = self._survey(with_own_segments=True)
        own = survey.find(self._read_ancestry()[-1])
        is_reverted = own is not None and own.last.revision > self._replicator.machine.revision
        if is_reverted or any(isinstance(error, StorageDenied) for error in survey.errors):
            # Only a higher revision outranks the other history of this timeline, also for 0.5.0.
            self._advance([] if own is None else [(own.last.revision, own.last.wall_ms)])
        self._record_replaced(survey.timelines)

    def _record_restore(self, epoch: int) -> None:
        survey, ancestry = self._survey(), self._read_ancestry()
        own = survey.find(ancestry[-1])
        is_first = own is None or all(point.epoch != epoch for point in own.snapshots)
        if survey.errors or not is_first:
            # A revision that is too low would be worse than no entry, which leaves it to the times.
            self._record_replaced([])
            return
        origin = self._backups.record(ORIGIN) or {}
        if origin.get("epoch") != epoch:
            origin = {}
        cluster_ids = {self._replicator.status().cluster_id[:12], origin.get("source", "")[:12]}
        # The old partition may still store a few changes after a forced bootstrap.
        omitted = ancestry[-2:] if origin.get("forced") else ()
        self._record_replaced(
            each
            for each in survey.timelines
            if each.cluster_id in cluster_ids and each.id not in omitted
        )

    def _record_replaced(self, timelines: Iterable[Timeline]) -> None:
        own_id, epoch = self._read_ancestry()[-1], self._replicator.machine.epoch
        replaces = dict(read_replaces(self._backups.record(REPLACES), own_id))
        for timeline in timelines:
            if timeline.id != own_id:
                replaces[timeline.id] = max(timeline.last.revision, replaces.get(timeline.id, 0))
        newest = dict(sorted(replaces.items(), key=lambda entry: entry[1])[-_REPLACES_MAX:])
        record = {"timeline": own_id, "epoch": epoch, "replaces": newest}
        self._backups.change(REPLACES, lambda _: record)

    def check_due(self) -> None:
        """Check for a conflict if an hour has passed or there is a new snapshot.

        Blocks while another thread checks, so retention that follows sees the result.
        """
        with self._lock:
            if not is_active_leader(self._replicator):
                return
            newest = next((archive.name for archive in self._backups.archives()), None)
            now_s = self._clock.monotonic_s()
            if newest != self._checked_snapshot or now_s >= self._next_check_s:
                self._check()
                self._checked_snapshot, self._next_check_s = newest, now_s + CHECK_EVERY_S

    def _check(self) -> None:
        survey = self._survey()
        own = survey.find(self._read_ancestry()[-1])
        if own is None:
            return
        survivors = find_survivors(survey.timelines)
        conflict = _describe_conflict(own, survivors)
        # The cause of a known conflict may be at a destination that did not answer.
        is_complete = all(isinstance(error, StorageDenied) for error in survey.errors)
        if conflict != self._backups.record(CONFLICT) and (conflict or is_complete):
            if conflict is not None:
                log.error("%s", conflict["text"])
            self._backups.change(CONFLICT, lambda _: conflict)
        is_unrecorded = own.snapshots[-1].epoch < self._replicator.machine.epoch
        if conflict is not None and (own not in survivors or is_unrecorded):
            self._request_snapshot()

    def _request_snapshot(self) -> None:
        """Show that this cluster is alive, which turns a takeover into a conflict."""
        is_busy = any(
            run.state in (RunState.REQUESTED, RunState.RUNNING) for run in self._backups.runs()
        )
        if is_busy or self._clock.monotonic_s() < self._next_request_s:
            return
        now_ms, member_id = self._replicator.clock_ms(), self._replicator.status().member_id
        run = Run(now_ms, now_ms, self._node, member_id, by_hand=True, by=REQUESTED_BY)
        self._backups.put_run(replace(run, state=RunState.REQUESTED))
        self._next_request_s = self._clock.monotonic_s() + CHECK_EVERY_S / 2

    def _survey(self, *, with_own_segments: bool = False) -> _Survey:
        own_id = None if with_own_segments else self._read_ancestry()[-1]
        calls = {each.name: partial(self._list_points, each, own_id) for each in self._locations}
        points, errors = list[Point](), list[HeroctlError]()
        for answer in call_in_parallel(calls, _LIST_TIMEOUT_S).values():
            if isinstance(answer, HeroctlError):
                errors.append(answer)
            else:
                points += (point for point in answer if point.revision < _REVISION_MAX)
        if not errors:
            for name in set(self._manifests) - {point.snapshot for point in points}:
                self._manifests.pop(name, None)
        return _Survey([each for each in group_timelines(points) if each.snapshots], errors)

    def _list_points(self, location: Location, own_id: str | None) -> Sequence[Point]:
        """List one location. Segments cannot matter where `own_id` is the only timeline."""
        catalog = Catalog([location], self._cluster, self._keys, manifests=self._manifests)
        points = catalog.snapshot_points
        if any(point.timeline_id != own_id for point in points):
            points = catalog.points
        unread = [] if points else [e for each in catalog.snapshots.values() for e in each.errors]
        denied = (error for error in unread if isinstance(error, StorageDenied))
        for error in (*catalog.errors.values(), *catalog.segments.errors, *denied):
            raise error
        return points

    def _read_ancestry(self) -> tuple[str, ...]:
        status = self._replicator.status()
        lineage = tuple((each.number, each.restore_id) for each in status.lineage)
        return list_ancestry(status.cluster_id, lineage)


def _describe_conflict(own: Timeline, survivors: Sequence[Timeline]) -> Mapping[str, object] | None:
    """Return the record of a conflict, or None if `--latest` selects the end of `own`."""
    rivals = [each for each in survivors if each.id != own.id]
    if rivals or not survivors:
        names = ", ".join(each.id for each in rivals[-_RIVALS_NAMED:]) or "another one"
        return {
            "text": f"restore --latest would not select this cluster's timeline {own.id}: the "
            f"backups also hold {names}",
            "holds_retention": own not in survivors
            or any(each.cluster_id == own.cluster_id for each in rivals),
        }
    try:
        refuse_reverted(own, Query())
    except TimelineConflict:
        text = f"timeline {own.id} has two histories, as after a disk was reverted"
        return {"text": text, "holds_retention": True}
    return None
