"""Decide whether a member's state is complete enough to answer stale reads.

A joining member would otherwise answer as an empty cluster, and a restarted one with old revisions
while it replays its log. The decision is published as `StateMachine.is_incomplete`, which
services/reads.py enforces. A node without a cluster is always incomplete.

The state is complete once the node's log names it as a member and the node has applied what was
committed by then, or once it has caught up with a leader. A restarted member therefore needs only
its own disk, even while it is suspended. The status, metrics and alerts read whatever the node has.
"""

from __future__ import annotations

import math
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from .node import RaftNode


class StateCompleteness:
    """Tracks whether a member has its state. Once it has, that lasts until the node is reopened."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        self._required_index: int | None = None  # It is unknown while the node is joining.
        node.machine.is_incomplete = True
        self.update()

    @property
    def is_replaying(self) -> bool:
        """Whether only entries of this node's own log are missing from the state. Thread-safe."""
        return self._required_index is not None and self._node.machine.is_incomplete

    def update(self) -> None:
        """Mark the state as complete if it is. Call this before any waiting read is completed."""
        node = self._node
        if not node.machine.is_incomplete:
            return
        if self._required_index is None and self._has_joined():
            self._required_index = node.core.commit_index
        required_index = self._required_index
        has_replayed = required_index is not None and node.core.applied_index >= required_index
        has_caught_up = math.isfinite(node.freshness.current_at_s)
        node.machine.is_incomplete = not (has_replayed or has_caught_up)

    def _has_joined(self) -> bool:
        """Check whether the log names this node as a member, or as a former one.

        It then also holds everything that was committed before the node was added. A log that ends
        earlier belongs to an unfinished join, even after a restart.
        """
        node = self._node
        configuration = node.configuration
        return node.member_id in configuration.members or node.member_id in configuration.removed
