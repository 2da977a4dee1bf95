"""Decide which followers get an AppendEntries message although there are no entries for them.

Such a message is a heartbeat, confirms reads, or announces the commit index. Each costs a follower
one event-loop iteration, so it goes only where it is needed. Safety does not depend on this module,
and the periodic heartbeat replaces any message that is lost.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from .node import RaftNode

# In a burst of writes, the next entry carries the commit index and usually arrives sooner.
COMMIT_NOTICE_DELAY_S: Final = 0.002
BURST_GAP_S: Final = 0.01  # An entry that follows a commit within this time is part of a burst.
# A read asks only the fastest majority at first, and all followers after this long.
ASK_ALL_DELAY_S: Final = 0.005


class Broadcasts:
    """Schedules the messages of one leader's term. Use only from the engine thread."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        self._commit_index = 0
        self._committed_s = -math.inf
        self._is_burst = False
        self._forwarders: set[str] = set()  # Followers whose callers wait for a commit.
        self._notify_all_at_s = self._ask_all_at_s = math.inf

    @property
    def deadline_s(self) -> float:
        """When `send` must run again, or infinity if only the next heartbeat is pending."""
        return min(self._notify_all_at_s, self._ask_all_at_s)

    def record_append(self, now_s: float) -> None:
        self._is_burst = now_s - self._committed_s < BURST_GAP_S

    def record_forwarder(self, member_id: str) -> None:
        """Record that a follower has forwarded writes, and needs their commit without delay."""
        self._forwarders.add(member_id)

    def record_confirmed_reads(self, now_s: float) -> None:
        """Record that a majority has responded, so that the other followers are not needed yet."""
        if not self._node.reads.awaits_quorum:
            self._ask_all_at_s = math.inf
        elif self._ask_all_at_s < math.inf:
            self._ask_all_at_s = now_s + ASK_ALL_DELAY_S

    def send(self, now_s: float, *, is_heartbeat_due: bool, has_new_reads: bool) -> None:
        """Send the new entries, and the heartbeats and commit notices that are due."""
        node = self._node
        replication = self._node.replication
        asked: set[str] = set()
        if is_heartbeat_due or now_s >= self._ask_all_at_s:
            asked = node.connected
            self._ask_all_at_s = math.inf
            replication.restart_ranking()
        elif has_new_reads:
            asked = replication.get_fastest_quorum(node.configuration) or node.connected
            self._ask_all_at_s = min(self._ask_all_at_s, now_s + ASK_ALL_DELAY_S)
        replication.broadcast_append(node.connected, node.configuration.voters, heartbeat_to=asked)
        if node.core.commit_index > self._commit_index:
            self._handle_commit(now_s)
        if now_s >= self._notify_all_at_s:
            self._notify_all_at_s = math.inf
            replication.send_commit_notices(node.connected)

    def _handle_commit(self, now_s: float) -> None:
        node = self._node
        self._commit_index = node.core.commit_index
        self._committed_s = now_s
        # A caller behind a follower takes twice as long to write again.
        delay_s = COMMIT_NOTICE_DELAY_S * (2 if self._forwarders else 1)
        self._notify_all_at_s = now_s + delay_s if self._is_burst else now_s
        if self._forwarders:
            node.replication.send_commit_notices(self._forwarders & node.connected)
            has_held = node.locks.handoffs.has_pending or node.leader_calls.is_holding
            has_unsent = has_held or node.proposals.unsent_count
            if not has_unsent and self._commit_index == node.log.last_index:
                self._forwarders.clear()
