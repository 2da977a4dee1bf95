"""Track how far this node's state may be behind the cluster.

A message from a peer is normally recent. After a hanging disk, a pause or a partition, however, a
node reads messages that have waited in buffers, and nothing in them says for how long. Each node
therefore also makes a periodic linearizable read, and trusts messages for a limited time after it.
"""

from __future__ import annotations

import math
from concurrent.futures import Future
from typing import Final, NamedTuple

from ...base.deferred import dataclass
from ..requests.reads import Reads

AGE_TOLERANCE_S: Final = 1.0  # The state is never older than its reported age plus this.
_PROBE_INTERVAL_S: Final = 0.75 * AGE_TOLERANCE_S


class _CommitNotice(NamedTuple):
    term: int
    commit_index: int
    at_s: float


@dataclass(slots=True)
class Freshness:
    """Tracks how stale this node's state machine may be.

    `current_at_s` is the last monotonic time for which this node has applied everything that its
    leader knew to be committed. Contact with a leader is not enough: a node that returns after an
    hour hears from the leader long before it has received that hour's entries or a snapshot.
    """

    current_at_s: float = -math.inf
    pending_notice: _CommitNotice | None = None  # A commit index that is not applied yet.

    @property
    def awaited_index(self) -> int:
        """A leader's commit index that this node has yet to apply, or 0."""
        return 0 if self.pending_notice is None else self.pending_notice.commit_index

    def record_leader_commit(self, term: int, commit_index: int, now_s: float) -> None:
        # Track one at a time: under load, the latest commit index is always ahead.
        if self.pending_notice is None:
            self.pending_notice = _CommitNotice(term, commit_index, now_s)

    def record_applied_index(self, index: int, term: int) -> None:
        """Record that entries up to `index`, an entry of `term`, have been applied.

        The term matters because a leader does not know how much is committed until it has committed
        an entry of its own term.
        """
        notice = self.pending_notice
        if notice is not None and index >= notice.commit_index and term >= notice.term:
            self.current_at_s = notice.at_s
            self.pending_notice = None

    def record_leader_up_to_date(self, now_s: float) -> None:
        self.current_at_s = now_s


class FreshnessProbe:
    """Makes the periodic linearizable read. Use only from the engine thread.

    Attributes:
        trusted_until_s: The latest monotonic time for which the node may claim to be current.
    """

    def __init__(self, reads: Reads, now_s: float) -> None:
        self._reads = reads
        self._due_s = now_s + _PROBE_INTERVAL_S
        self.trusted_until_s = now_s + AGE_TOLERANCE_S  # No message is older than the node.

    def start_if_due(self, now_s: float) -> None:
        """Start the next read if it is due, even if the last one is pending: it may be lost."""
        if now_s < self._due_s:
            return
        self._due_s = now_s + _PROBE_INTERVAL_S

        def record_result(read: Future[int]) -> None:
            if read.exception() is None:
                self.trusted_until_s = max(self.trusted_until_s, now_s + AGE_TOLERANCE_S)

        self._reads.submit_from_engine().add_done_callback(record_result)
