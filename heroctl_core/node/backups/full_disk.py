"""Hand leadership to a voter with more disk space when the leader cannot write backup files.

The Raft log is preallocated, so a leader with a full disk keeps accepting writes. Only the leader
makes backups, so none of those writes would be stored. Low space alone causes no handover, because
that would interrupt backups that work.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable
from shutil import disk_usage
from typing import Final

from ...base.files.os_errors import wrap_os_errors
from ...limits import MIB
from ...raft.interface import Member
from ...services.access_control.authorization import LEADER
from ...values.rows import MetricSeries
from ..monitoring.self_metrics import DISK_FREE_SERIES
from ..parts import NodeParts

_MARGIN_BYTES: Final = 64 * MIB
_PAUSE_S: Final = 120.0  # By then, every member has recorded a new sample.
# A member whose log is full records no samples, and its last one must not attract leadership.
_SAMPLE_AGE_MAX_MS: Final = 180_000

log: Final = logging.getLogger("heroctl.backup")


def choose_successor(
    members: Iterable[Member], series: Iterable[MetricSeries], own_free_bytes: int, now_ms: int
) -> str | None:
    """Return the name of the connected voter with the most free space, if it has much more.

    The margin keeps leadership from moving back and forth between disks that are equally full.
    """
    free_bytes = {
        each.labels.get("node"): each.last
        for each in series
        if each.series == DISK_FREE_SERIES and now_ms - each.last_ms <= _SAMPLE_AGE_MAX_MS
    }
    needed_bytes = 2 * own_free_bytes + _MARGIN_BYTES
    voters = (each.name for each in members if each.voter and each.connected and not each.leads)
    candidates = [name for name in voters if free_bytes.get(name, 0) > needed_bytes]
    return max(candidates, key=free_bytes.__getitem__, default=None)


class FullDiskHandover:
    """The periodic task that ends this node's leadership if it cannot write backup files."""

    def __init__(self, node: NodeParts) -> None:
        self._node = node
        self._next_attempt_s = 0.0  # This is a monotonic time.

    def hand_over_if_needed(self) -> None:
        """Transfer leadership if a backup file could not be written and a voter has room."""
        node = self._node
        status = node.runtime.status()
        now_s = node.clock.monotonic_s()
        if status.role != "leader" or now_s < self._next_attempt_s:
            return
        if not node.backup_health.has_failed_local_write:
            return
        with wrap_os_errors(node.data_dir.path):
            own_free_bytes = disk_usage(node.data_dir.path).free
        series = node.catalogue.metrics.list(DISK_FREE_SERIES, consistency="stale")
        successor = choose_successor(status.members, series, own_free_bytes, node.runtime.time_ms())
        if successor is None:
            return
        self._next_attempt_s = now_s + _PAUSE_S
        log.warning(
            "this node cannot write backup files, so it transfers leadership to %s, which has "
            "more free disk space",
            successor,
        )
        node.catalogue.members.transfer_leader(successor, actor=LEADER)
