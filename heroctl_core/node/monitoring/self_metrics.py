"""Record a node's commit latency, disk space and backup lag in the metric history.

Samples are taken once a minute. The leader writes cluster-wide metrics in services/maintenance.py.
Backup lag is recorded here because it is not part of the replicated state.
"""

from __future__ import annotations

import math
import os
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Final

from ...base.files.os_errors import wrap_os_errors
from ...raft.interface import CommitTimes, Replicator
from ...services.metrics import Metrics

DISK_FREE_SERIES: Final = "heroctl_disk_free_bytes"

_MINUTE_MS: Final = 60_000
_LATENCY_QUANTILE: Final = 0.99

MetricValue = tuple[str, dict[str, str], float]


class NodeMetricsRecorder:
    """A recorder of one node's own metrics. Use it from one thread.

    `get_lag_s` returns how many seconds each backup destination is behind.
    """

    def __init__(
        self,
        node: str,
        data_dir: Path,
        replicator: Replicator,
        metrics: Metrics,
        get_lag_s: Callable[[], Mapping[str, float]],
    ) -> None:
        self._node = node
        self._data_dir = data_dir
        self._replicator = replicator
        self._metrics = metrics
        self._get_lag_s = get_lag_s
        self._minute = 0
        self._previous_commits: CommitTimes | None = None

    def record(self) -> None:
        """Append one sample per series each minute, while the cluster is writable and not paused.

        A failed write leaves a gap of one minute.
        """
        minute = self._replicator.time_ms() // _MINUTE_MS
        status = self._replicator.status()
        if minute == self._minute or status.leader_id is None:
            return
        if self._replicator.machine.is_paused or not math.isfinite(status.last_contact_s):
            return
        self._minute = minute
        previous = self._previous_commits
        self._previous_commits = status.commits
        p99_s = (
            None if previous is None else status.commits.since(previous).quantile(_LATENCY_QUANTILE)
        )
        values = [*self._sample_disk_space_and_commit_latency(p99_s)]
        if status.role == "leader":
            values += self._sample_backup_lag()
        time_ms = minute * _MINUTE_MS
        self._metrics.append_all(
            (name, labels, [(time_ms, value)]) for name, labels, value in values
        )

    def _sample_disk_space_and_commit_latency(self, p99_s: float | None) -> Iterator[MetricValue]:
        labels = {"node": self._node}
        with wrap_os_errors(self._data_dir):
            disk = os.statvfs(self._data_dir)
        yield DISK_FREE_SERIES, labels, disk.f_bavail * disk.f_frsize
        yield "heroctl_disk_size_bytes", labels, disk.f_blocks * disk.f_frsize
        if p99_s is not None:
            yield "heroctl_raft_commit_p99_seconds", labels, round(p99_s, 4)

    def _sample_backup_lag(self) -> Iterator[MetricValue]:
        for name, seconds in self._get_lag_s().items():
            yield "heroctl_backup_exposure_seconds", {"dest": name}, round(seconds)
