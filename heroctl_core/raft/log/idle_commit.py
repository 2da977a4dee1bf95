"""Store the commit index once the log has become idle.

The index is otherwise stored only with the next entry. After a crash, a node without a leader would
not know that its last entries were committed, and its stale reads would go back to earlier values.

The index is also stored when the node stops. With one voter, every durable entry is committed.
"""

from __future__ import annotations

import math
from typing import Final

from ...errors import LogFull
from .entry_log import RaftLog

_IDLE_AFTER_S: Final = 1.0


class IdleCommitWriter:
    """Syncs the commit index if no other sync has stored it. Use only from the engine thread."""

    def __init__(self, election_timeout_s: float) -> None:
        self._sync_max_s = election_timeout_s / 2
        self._due_s = -math.inf

    def record_sync(self, sync_s: float, now_s: float) -> None:
        # On a slow disk, the extra sync would cause an election, whose entry would need another.
        self._due_s = math.inf if sync_s > self._sync_max_s else now_s + _IDLE_AFTER_S

    def sync_if_due(self, log: RaftLog, now_s: float) -> bool:
        """Store the commit index if it is new and the log is idle, and return whether it was."""
        if now_s < self._due_s or not log.has_unsynced_commit:
            return False
        try:
            log.sync_commit()
        except LogFull:  # The node can keep serving until it has an entry to store.
            self._due_s = math.inf
            return False
        self._due_s = now_s + _IDLE_AFTER_S
        return True
