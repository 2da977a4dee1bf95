"""What each node adds to the metric history about itself, once a minute: how long its writes took
and how much room its disk has. What the cluster has once is written by the leader alone, see
catalogue/maintenance.py; the changes that destinations lack are here, because only a node knows
them."""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final

from ..base.files import faults
from ..catalogue.metrics import Metrics
from ..raft.interface import CommitTimes, Replicator

_MINUTE_MS: Final = 60_000
_SLOWEST: Final = 0.99  # so many writes were quicker

Value = tuple[str, dict[str, str], float]


class Measures:
    """Those of one node. One thread. `exposed`: by destination how many seconds of changes it
    lacks."""

    def __init__(
        self,
        node: str,
        folder: Path,
        replicator: Replicator,
        metrics: Metrics,
        exposed: Callable[[], Mapping[str, float]],
    ) -> None:
        self._node = node
        self._folder = folder
        self._replicator = replicator
        self._metrics = metrics
        self._exposed = exposed
        self._minute = 0
        self._before: CommitTimes | None = None

    def record(self) -> None:
        """Adds one sample to each series when a minute begins, while the cluster can be written and
        does not rest. What fails is a gap of one minute."""
        minute, status = self._replicator.time_ms() // _MINUTE_MS, self._replicator.status()
        if minute == self._minute or status.leader_id is None:
            return
        if self._replicator.machine.is_paused or not math.isfinite(status.last_contact_s):
            return
        self._minute = minute
        before, self._before = self._before, status.commits
        slowest_s = None if before is None else status.commits.since(before).quantile(_SLOWEST)
        values = [*self._of_node(slowest_s)]
        if status.role == "leader":
            values += self._of_destinations()
        time_ms = minute * _MINUTE_MS
        self._metrics.append_all((name, at, [(time_ms, value)]) for name, at, value in values)

    def _of_node(self, slowest_s: float | None) -> Iterator[Value]:
        own = {"node": self._node}
        with faults(self._folder):
            disk = os.statvfs(self._folder)
        yield "heroctl_disk_free_bytes", own, disk.f_bavail * disk.f_frsize
        yield "heroctl_disk_size_bytes", own, disk.f_blocks * disk.f_frsize
        if slowest_s is not None:
            yield "heroctl_raft_commit_p99_seconds", own, round(slowest_s, 4)

    def _of_destinations(self) -> Iterator[Value]:
        for name, seconds in self._exposed().items():
            yield "heroctl_backup_exposure_seconds", {"dest": name}, round(seconds)
