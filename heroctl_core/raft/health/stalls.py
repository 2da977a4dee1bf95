"""Distinguish stalled processes from failed ones, so that busy services do not cause elections.

The engine of an embedded node shares the GIL with its service, and may not run for seconds. Safety
never depends on this module: it only changes when elections start and when a leader steps down.

To its followers, a leader with a failing disk looks stalled too, so it must step down by itself.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, NamedTuple

if TYPE_CHECKING:
    from ..consensus.node import RaftNode

STALL_TIMEOUTS_MAX: Final = 5  # The longest stall that is excused, in election timeouts.
_WAITING_PINGS_MIN: Final = 5  # Fewer pings without a response say nothing about a disk.

log = logging.getLogger("heroctl.raft")


class _SlowSync(NamedTuple):
    """A sync of new entries, up to `last_index`, that exceeded the election timeout."""

    last_index: int
    duration_s: float
    ended_s: float


class StallDetector:
    """Excuses the silence that a stall causes. Use only from the engine thread.

    `get_ack_age_s` returns the seconds since a member's host acknowledged data from this node.
    """

    def __init__(self, node: RaftNode, get_ack_age_s: Callable[[str], float]) -> None:
        self._node = node
        self._get_ack_age_s = get_ack_age_s
        self._max_s = STALL_TIMEOUTS_MAX * node.timing.election_timeout_s
        self._heartbeat_s = node.timing.heartbeat_s
        self._expected_s = math.inf
        self.is_disk_slow = False  # The last sync exceeded the election timeout.
        self._slow_sync = _SlowSync(0, 0.0, -math.inf)
        self._synced_index = 0
        self._syncing_s = 0.0  # The time spent in syncs since the last check for a stall.
        self._stalled_at_s = -math.inf  # The end of the last stall outside a sync.

    def excuse_own_stall(self, next_call_in_s: float = 0.0) -> None:
        """Do not blame peers for the time since the last call in which this node did not run.

        A server has no service to wait for, and steps down early so that it rejects writes.
        """
        node = self._node
        now = node.clock.monotonic_s()
        late_s = now - self._expected_s
        self._expected_s = now + next_call_in_s
        if late_s - self._syncing_s > 2 * self._heartbeat_s:
            self._stalled_at_s = now
        self._syncing_s = 0.0
        if self.is_disk_slow and node.leading and self._is_embedded(node.member_id):
            self._excuse_syncing_followers()
        if late_s <= self._heartbeat_s or not self._is_embedded(node.member_id):
            return
        if node.leading:
            for follower in node.replication.followers.values():
                stalled_s = min(late_s, now - follower.answered_s)
                follower.excused_s = min(self._max_s, follower.excused_s + stalled_s)
        else:
            node.elections.excuse_silence(late_s, self._max_s)

    def excuse_stalled_leader(self) -> None:
        """Wait one more heartbeat for a silent embedded leader whose host acknowledges pings.

        The kernel needs no GIL for that. A crash closes the connection and a lost host acknowledges
        nothing, so neither is excused.
        """
        node = self._node
        leader = self._node.core.leader_id
        if leader is None or not self._is_embedded(leader):
            return
        silent_s = node.clock.monotonic_s() - node.last_contact_s.get(leader, -math.inf)
        recent_s = 3 * node.timing.heartbeat_s
        if silent_s > recent_s and self._get_ack_age_s(leader) < recent_s:
            node.elections.excuse_silence(node.timing.heartbeat_s, self._max_s)

    def record_sync(self, sync_s: float) -> None:
        """Record how long a sync of the log took."""
        node = self._node
        index = self._node.log.synced_index
        self.is_disk_slow = sync_s > node.timing.election_timeout_s
        if self.is_disk_slow and index > self._synced_index:
            self._slow_sync = _SlowSync(index, sync_s, node.clock.monotonic_s())
        self._synced_index = index
        self._syncing_s += sync_s

    def record_ping(self, sender: str) -> None:
        """Step down if a majority of voters stored in time what this embedded leader did not.

        A follower that has stored the entries pings the silent leader at every heartbeat, so the
        pings measure how much faster its disk is. If all disks are slow, the leader must stay,
        because an election would not finish.
        """
        node = self._node
        followers = self._node.replication.followers
        sync = self._slow_sync
        if not (node.leading and self.is_disk_slow and sender in followers):
            return
        if node.clock.monotonic_s() - sync.ended_s > 3 * node.timing.heartbeat_s:
            return  # The follower has been waiting for something other than that sync.
        if self._stalled_at_s > sync.ended_s - sync.duration_s - node.timing.election_timeout_s:
            return  # The service is busy, so the sync probably waited for the GIL.
        if node.core.match_index(sender) >= sync.last_index:
            followers[sender].ping_count += 1
        excess_s = sync.duration_s - node.timing.election_timeout_s
        needed = max(_WAITING_PINGS_MIN, excess_s / node.timing.heartbeat_s)
        waiting = {m for m, follower in followers.items() if follower.ping_count >= needed}
        if self._is_embedded(node.member_id) and node.configuration.is_quorum(waiting):
            log.warning("stepping down as leader: a disk sync exceeded the election timeout")
            node.lose_leadership("this node was the leader but its disk is too slow")

    def _excuse_syncing_followers(self) -> None:
        """Give followers as long to store the last entries as this leader needed."""
        node = self._node
        sync = self._slow_sync
        for member_id, follower in node.replication.followers.items():
            if node.core.match_index(member_id) < sync.last_index:
                follower.excused_s = max(follower.excused_s, min(sync.duration_s, self._max_s))

    def _is_embedded(self, member_id: str) -> bool:
        candidate = self._node.candidates.get(member_id)
        return candidate is not None and candidate.is_embedded
