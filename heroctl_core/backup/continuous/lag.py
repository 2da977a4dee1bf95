"""What would be lost if the cluster burned now, for each destination. Pure."""

from __future__ import annotations

from dataclasses import dataclass

from ...catalogue.backup_records import Archive, Sent


@dataclass(frozen=True, slots=True)
class Exposure:
    """How far one destination is: it can bring back the state of `sent_revision`, of `sent_ms`.
    Both are 0 while it has no snapshot of this generation; then all that this node knows waits.

    `waiting_since_ms` is when the oldest change was made that it lacks, None when it has all. Times
    are the state's (Replicator.time_ms). The leader knows this to the second; another node goes by
    what was on record up to a minute ago, so it can only say how much is exposed at most.
    """

    destination: str
    waiting_since_ms: int | None
    sent_revision: int
    sent_ms: int
    problem: str | None = None  # why it gets nothing, as far as the leader knows

    def seconds_at(self, now_ms: int) -> float:
        """The age of the oldest change that it lacks; 0 when none waits."""
        if self.waiting_since_ms is None:
            return 0.0
        return max(0, now_ms - self.waiting_since_ms) / 1000


def stored(sent: Sent | None, snapshot: Archive | None) -> tuple[int, int]:
    """Revision and time of the newest state that a destination can bring back: that of its newest
    `snapshot`, or of the changes that follow it. Zeros without one."""
    if snapshot is None:
        return 0, 0
    of_snapshot = snapshot.revision, snapshot.created_ms
    if sent is None or snapshot.revision < sent.after:
        return of_snapshot
    return max(of_snapshot, (sent.revision, sent.time_ms))
