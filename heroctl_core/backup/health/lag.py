"""Continuous backup lag: how far each destination is behind, and the resulting recovery point.

This module performs no I/O.
"""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping, Sequence
from dataclasses import field
from types import MappingProxyType
from typing import TYPE_CHECKING

from ...base.clock import rfc3339
from ...base.deferred import dataclass
from ...base.recorded_phrases import UNREADABLE_BACKUPS, UNREADABLE_RECOVERY_POINT
from ...services.backup_records.backup_records import Archive, UploadedChanges
from ...services.backup_records.copy_states import ConfirmedArchive, JudgedArchive
from .recovery_point import UNKNOWN_TEXT, RecoveryPoint, compute_snapshot_recovery_point

if TYPE_CHECKING:
    from ...responses.backups import LagJson


@dataclass(frozen=True, slots=True)
class DestinationLag:
    """The continuous backup lag of one destination.

    Times are the state machine's (`Replicator.time_ms`). The leader knows the lag to the second.
    Other nodes use a record that is up to a minute old, so they know only an upper bound.

    Attributes:
        waiting_since_ms: The time of the oldest change that it is missing, or None if it has all.
        sent_revision: The newest revision that can be restored from it. This is 0 while it has no
            snapshot of this generation, in which case every change counts as missing.
        sent_ms: The time of that revision, or 0.
        problem: The reason why uploads fail, as far as the leader knows.
        uploaded: The range of changes that was uploaded to it, if that is known.
        is_lowered: Whether `sent_revision` is less than was uploaded, because of damage.
    """

    destination: str
    waiting_since_ms: int | None
    sent_revision: int
    sent_ms: int
    problem: str | None = None
    uploaded: UploadedChanges | None = None
    is_lowered: bool = False

    @property
    def acknowledged_revision(self) -> int:
        """The newest revision that was uploaded to it, even if it has no snapshot any more."""
        if self.uploaded is None or not self.uploaded.time_ms:  # No segment was uploaded.
            return self.sent_revision
        return max(self.sent_revision, self.uploaded.revision)

    def seconds_at(self, now_ms: int) -> float:
        """Return the age of the oldest change that the destination is missing, or 0."""
        if self.waiting_since_ms is None:
            return 0.0
        return max(0, now_ms - self.waiting_since_ms) / 1000


def find_restorable_state(
    sent: UploadedChanges | None, snapshot: Archive | None
) -> tuple[int, int]:
    """Return the revision and time of the newest state that a destination can restore.

    That is the state of its newest `snapshot`, or of the segments that follow it without a gap.
    Both values are 0 if there is no snapshot.
    """
    if snapshot is None:
        return 0, 0
    snapshot_state = snapshot.revision, snapshot.created_ms
    if sent is None or snapshot.revision < sent.after:
        return snapshot_state
    return max(snapshot_state, (sent.revision, sent.time_ms))


@dataclass(frozen=True, slots=True)
class LagSummary:
    """The continuous backup lag of all destinations, as one node sees it.

    Attributes:
        exposures: The lag of each destination.
        offsite: The names of the destinations that survive the loss of the site.
        now_ms: The state machine's current time.
        leads: Whether this node is the leader. On other nodes, the lag is an upper bound.
        has_leader: Whether the cluster has a leader. Without one, nothing is uploaded.
        conditions: The result of `find_restore_conditions`.
        is_known: Whether this node knows what a restore would return.
    """

    exposures: tuple[DestinationLag, ...]
    offsite: Collection[str]
    now_ms: int
    leads: bool
    has_leader: bool
    conditions: Mapping[str, str] = field(default_factory=dict)
    is_known: bool = True
    _unreadable: Collection[str] = ()  # The locations whose last check failed.

    @property
    def seconds(self) -> dict[str, float]:
        """The lag of each destination in seconds, which is 0 if it has every change."""
        return {lag.destination: lag.seconds_at(self.now_ms) for lag in self.exposures}

    @property
    def best(self) -> DestinationLag | None:
        """The readable destination with the smallest lag, among the offsite ones if any exist."""
        offsite = [lag for lag in self.exposures if lag.destination in self.offsite]

        def sort_key(lag: DestinationLag) -> tuple[float, int, bool]:
            is_conditional = lag.destination in self.conditions
            return lag.seconds_at(self.now_ms), -lag.sent_revision, is_conditional

        candidates = offsite or self.exposures
        readable = (lag for lag in candidates if lag.destination not in self._unreadable)
        return min(readable, key=sort_key, default=None)

    @property
    def text(self) -> str:
        """A one-line summary of the recovery point."""
        if not self.is_known:
            has_unreadable = any(lag.destination in self._unreadable for lag in self.exposures)
            return UNREADABLE_RECOVERY_POINT if has_unreadable else UNKNOWN_TEXT
        best = self.best
        if best is None or not best.sent_revision:
            if best is not None and best.is_lowered:
                return "no destination can restore the changes, because its backups are unusable"
            return "no destination has the changes yet"
        if not self.has_leader:
            return f"changes are stored up to {rfc3339(best.sent_ms)}, at {best.destination}"
        return compute_recovery_point(self, (), (), self.offsite, self.now_ms, self.conditions).text

    def to_json(self) -> LagJson:
        """Serialize the lag summary for the API and the command line."""
        problems = dict.fromkeys(self._unreadable, UNREADABLE_BACKUPS)
        return {
            "text": self.text,
            "at_most": not self.leads,
            "destinations": {
                lag.destination: {
                    "lacks_s": round(lag.seconds_at(self.now_ms), 1),
                    "stored_until": rfc3339(lag.sent_ms) if lag.sent_revision else None,
                    "revision": lag.sent_revision,
                    "offsite": lag.destination in self.offsite,
                    "problem": lag.problem or problems.get(lag.destination),
                }
                for lag in self.exposures
            },
        }


def compute_recovery_point(
    summary: LagSummary | None,
    archives: Sequence[JudgedArchive] | Sequence[ConfirmedArchive],
    destinations: Collection[str],
    offsite: Collection[str],
    now_ms: int,
    conditions: Mapping[str, str] = MappingProxyType({}),
) -> RecoveryPoint:
    """Return the recovery point from continuous backup, or else from the newest snapshot.

    If there are offsite destinations, only they count. `conditions` is the result of
    `find_restore_conditions`.
    """
    best = None if summary is None else summary.best
    if summary is None or best is None or not best.sent_revision:
        return compute_snapshot_recovery_point(archives, destinations, offsite, now_ms, conditions)
    seconds = math.ceil(best.seconds_at(summary.now_ms))
    condition = conditions.get(best.destination)
    at_most = best.is_lowered or not summary.leads
    return RecoveryPoint(seconds, best.destination in offsite, at_most, condition, best.is_lowered)
