"""Decide when a member of a cluster with `recover` uploads changes although it does not lead.

Its disk may be discarded, and the leader may be stopping too, or be gone. Segments contain only
committed rows, so those of several members may overlap.

It uploads its committed changes while it closes, and for up to a minute after it loses its quorum.
It uploads nothing if it is unconfirmed, contested or paused, if its changes would follow a gap, or
if the destination has a state that it does not know.
"""

from __future__ import annotations

from typing import Final

from ...raft.interface import Mode, Replicator

# A recovery needs 90 s of silence. A segment that arrived after it would block the next recovery.
QUORUM_AGE_MAX_S: Final = 60.0


class MemberUploads:
    """The permission to upload without being the active leader. Thread-safe."""

    def __init__(self, replicator: Replicator) -> None:
        self.is_closing = False
        self._replicator = replicator

    @property
    def has_lost_quorum(self) -> bool:
        """Whether no leader can be expected to upload this member's changes."""
        return self._replicator.status().mode is Mode.READ_ONLY

    @property
    def is_allowed(self) -> bool:
        """Whether this member is closing or has no quorum, and was up to date until recently."""
        status = self._replicator.status()
        machine = self._replicator.machine
        if status.fencing != "serving" or status.diverged:
            return False
        if machine.is_paused or machine.is_rehearsal or machine.is_incomplete:
            return False
        is_recent = status.last_contact_s < QUORUM_AGE_MAX_S
        return is_recent and (self.is_closing or self.has_lost_quorum)
