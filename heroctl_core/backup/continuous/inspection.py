"""Check the change segments at a destination before a leader's first upload and every hour.

A listing shows whether another cluster is writing under this cluster's identity. Two clusters with
the same id, generation and restore id come from one data directory: a machine was cloned, or a disk
was rolled back to an old image. Both may be healthy, but only one of them should be kept.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from ...base.clock import Clock, rfc3339
from ...catalogue.backups import PROBLEM_PREFIX, Backups
from ...errors import RecoveryError, StorageDenied
from ...raft.interface import RaftStatus, Replicator
from ..names import SegmentName, parse_segment_name, segment_listing_marker
from ..scheduling import build_snapshot_history
from ..storage.base import BackupStorage, ListedObject
from .progress import find_newest_snapshot_at

INSPECTION_INTERVAL_S: Final = 3600.0
_BARRIER_TIMEOUT_S: Final = 5.0
_FOREIGN_CHANGES_HINT: Final = (
    "stop the cloned cluster, or restore the stored state: heroctl snapshot restore --latest; to "
    "keep the current state: heroctl backup run --accept-older"
)

log: Final = logging.getLogger("heroctl.backup")
# A store rejects our signed requests if its clock differs by more than this.
SKEW_MS: Final = 900_000


class SegmentInspection:
    """A periodic check of the change segments at one destination.

    Only one thread may call `check_if_due`. Any thread may read `problem`.

    Problems are saved in a replicated record, so that every node reports them and the next leader
    respects them. A new listing would not be enough, because this cluster's revision overtakes that
    of the other history within minutes.
    """

    def __init__(
        self, storage: BackupStorage, replicator: Replicator, backups: Backups, clock: Clock
    ) -> None:
        """Set up the check for `storage`, the destination's location for change segments."""
        self._storage = storage
        self._replicator = replicator
        self._backups = backups
        self._clock = clock
        self._record_name = PROBLEM_PREFIX + storage.name
        self._checked_leadership: object = None  # The term and generation of the last check.
        self._next_check_s = 0.0  # This is a monotonic time.

    @property
    def problem(self) -> str | None:
        """The problem that the last check found with the stored segments, or None."""
        record = self._backups.record(self._record_name)
        return None if record is None else str(record["text"])

    def check_if_due(self, after: int) -> None:
        """Check the segments above revision `after`, if that is due and the credentials may list.

        Raises:
            RecoveryError: The destination has changes that this cluster does not have. This lasts
                until an operator restores them or accepts their loss.
            StorageError: The listing failed.
        """
        self._raise_if_destination_has_foreign_changes()
        status, now_s = self._replicator.status(), self._clock.monotonic_s()
        leadership = status.term, status.lineage[-1]
        if leadership != self._checked_leadership or now_s >= self._next_check_s:
            self._detect_foreign_segments(status, after)
            self._raise_if_destination_has_foreign_changes()
            self._checked_leadership, self._next_check_s = leadership, now_s + INSPECTION_INTERVAL_S

    def _raise_if_destination_has_foreign_changes(self) -> None:
        record = self._backups.record(self._record_name)
        if record is None or "stored_ms" not in record:
            return
        generation = self._replicator.status().lineage[-1].restore_id
        is_current = (record["restore_id"], record["epoch"]) == (
            generation,
            self._replicator.machine.epoch,
        )
        if is_current and not was_discarded_by_accept_older(
            record["stored_ms"], self._find_last_accept_older_time_ms()
        ):
            raise RecoveryError(
                f"{self._storage.name}: {record['text']}", hint=_FOREIGN_CHANGES_HINT
            )
        self._backups.change(self._record_name, lambda _: None)

    def _detect_foreign_segments(self, status: RaftStatus, after_revision: int) -> None:
        generation = status.lineage[-1].number, status.lineage[-1].restore_id
        snapshot = find_newest_snapshot_at(
            self._storage.name, self._backups.archives(), generation[0]
        )
        # Changes older than the newest snapshot are not needed.
        needed_after = max(after_revision, snapshot.revision if snapshot else 0)
        try:
            listed = self._storage.list(segment_listing_marker(status.cluster_id, needed_after))
            segments = filter_own_segments(listed, status.cluster_id, generation)
        except StorageDenied:  # The credentials are write-only.
            return
        # The barrier follows the listing, so this node has every entry that a leader had when it
        # uploaded the listed segments.
        self._replicator.read_barrier().result(_BARRIER_TIMEOUT_S)
        machine = self._replicator.machine
        foreign = find_foreign_segment(
            segments, machine.revision, self._find_last_accept_older_time_ms(), machine.epoch
        )
        record = None
        if foreign is not None:
            record = {
                "text": "the destination has changes up to revision "
                f"{foreign.parsed_name.revision}, "
                f"stored at {rfc3339(foreign.stored_ms)}, that this cluster does not have: the "
                "cluster was rolled back to an older state, or a clone of it runs elsewhere",
                "stored_ms": foreign.stored_ms,
                "restore_id": generation[1],
                "epoch": machine.epoch,
            }
            log.error("%s: %s", self._storage.name, record["text"])
        self._backups.change(self._record_name, lambda _: record)

    def _find_last_accept_older_time_ms(self) -> int:
        return build_snapshot_history(self._backups.runs(), self._backups.archives()).accepted_ms


@dataclass(frozen=True, slots=True)
class ListedSegment:
    """A change segment of the cluster's current generation, and when it was stored."""

    parsed_name: SegmentName
    stored_ms: int


def filter_own_segments(
    listed: Iterable[ListedObject], cluster_id: str, generation: tuple[int, str]
) -> list[ListedSegment]:
    """Return the listed segments of this cluster with the given generation and restore id."""
    named = ((parse_segment_name(entry.name), entry.modified_ms) for entry in listed)
    return [
        ListedSegment(parsed, stored_ms)
        for parsed, stored_ms in named
        if parsed is not None
        and parsed.cluster_id == cluster_id[:12]
        and (parsed.generation, parsed.restore_id) == generation
    ]


def find_foreign_segment(
    segments: Iterable[ListedSegment], revision: int, accepted_ms: int, epoch: int
) -> ListedSegment | None:
    """Return the newest change segment that this cluster cannot have written, or None.

    Such a segment ends above the cluster's current `revision`. Segments are ignored if an online
    restore discarded them (their epoch is below `epoch`), or if an operator discarded them with
    `--accept-older` at `accepted_ms`.
    """
    foreign = (
        segment
        for segment in segments
        if segment.parsed_name.revision > revision
        and segment.parsed_name.epoch >= epoch
        and not was_discarded_by_accept_older(segment.stored_ms, accepted_ms)
    )
    return max(foreign, key=lambda segment: segment.parsed_name.revision, default=None)


def was_discarded_by_accept_older(stored_ms: int, accepted_ms: int) -> bool:
    """Check whether an operator ran `--accept-older` after an object was stored.

    That option discards the stored changes that the cluster does not have. SKEW_MS allows for
    differences between clocks.
    """
    return stored_ms <= accepted_ms + SKEW_MS
