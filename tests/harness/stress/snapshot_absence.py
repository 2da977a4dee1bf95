"""Write so much while a node is absent that it needs a Raft snapshot, and see if it got one."""

from __future__ import annotations

import os
from typing import Final

from heroctl_core.errors import Compacted
from heroctl_core.raft.consensus.catch_up import MISSED_BYTES_MIN

from .faulty_cluster import FaultyCluster

_ROW: Final = "bulk"
_ROW_BYTES: Final = 150_000
_TIMEOUT_S: Final = 120.0


class SnapshotAbsence:
    """One absence of the node `absent`. The writes go through the node `present`."""

    def __init__(self, cluster: FaultyCluster, absent: str, present: str) -> None:
        self._cluster = cluster
        self._absent = absent
        self._present = present
        self._written_bytes = 0
        self._missed_index = 0  # The absent node has neither this entry nor the cursor's revision.
        self._missed_cursor = ""

    def write_backlog(self) -> None:
        """Overwrite one row until a snapshot is cheaper to send than the log."""
        self._cluster.wait(self._write_row, "the backlog is written", timeout_s=_TIMEOUT_S)

    def has_installed_snapshot(self) -> bool:
        """Return whether the node, which has caught up, skipped the entries that it missed.

        A node that applied them and then compacted its log would still have their watch events.
        """
        if self._cluster.status(self._absent)["first_index"] <= self._missed_index:
            return False
        with self._cluster.nodes[self._absent].client() as client:
            try:
                client.watch("secrets/", since=self._missed_cursor).close()
            except Compacted:
                return True
        return False

    def _write_row(self) -> bool:
        """Write the row once, and return whether that was enough."""
        with self._cluster.nodes[self._present].client() as client:
            client.settings.put(_ROW, os.urandom(_ROW_BYTES // 2).hex())
            self._written_bytes += _ROW_BYTES
            status = client.get("/v1/status").body
        if not self._missed_cursor:
            self._missed_index = status["commit_index"]
            self._missed_cursor = f"{status['epoch']}.{status['revision']}"
        return self._written_bytes > MISSED_BYTES_MIN + 2 * int(status["state_bytes"])
