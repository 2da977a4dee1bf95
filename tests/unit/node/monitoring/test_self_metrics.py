"""The metrics that each node records about itself in the metric history."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.crypto.sealed import Keyring
from heroctl_core.node.monitoring.self_metrics import NodeMetricsRecorder
from heroctl_core.raft.interface import COMMIT_BOUNDS_S, CommitTimes
from heroctl_core.services.catalogue import Catalogue
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator


def commit_histogram(*counts: int) -> CommitTimes:
    """Return a histogram with these counts in its lowest buckets."""
    return CommitTimes(counts + (0,) * (len(COMMIT_BOUNDS_S) + 1 - len(counts)))


@pytest.mark.parametrize(
    ("histogram", "seconds"),
    [
        (commit_histogram(), None),
        (commit_histogram(100), 0.00099),
        (commit_histogram(99, 0, 1), 0.001),
        (commit_histogram(0, 50, 0, 50), 0.0099),
        (CommitTimes((0,) * len(COMMIT_BOUNDS_S) + (1,)), COMMIT_BOUNDS_S[-1]),
    ],
)
def test_p99_is_interpolated_and_capped_at_the_last_bound(
    histogram: CommitTimes, seconds: float | None
) -> None:
    assert histogram.quantile(0.99) == (None if seconds is None else pytest.approx(seconds))


def test_nodes_record_own_metrics_and_the_leader_records_lag(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Samples are written once a minute, and commit latency covers the preceding minute."""
    clock = ManualClock(time_ms=1_790_000_040_000)
    replicator = InMemoryReplicator(clock)
    status = replicator.status()
    commit_times = {"n1": commit_histogram(0, 0, 0, 0, 0, 100), "n2": commit_histogram()}
    metrics = Catalogue(replicator, Keyring.create).metrics
    nodes = {
        name: NodeMetricsRecorder(name, tmp_path, replicator, metrics, lambda: {"far": 7.9})
        for name in commit_times
    }
    for minute in range(2):
        for name, node in nodes.items():
            role = "leader" if name == "n1" else "follower"
            now = replace(
                status,
                role=role,
                commits=commit_histogram(10 * minute + commit_times[name].counts[0]),
            )
            monkeypatch.setattr(replicator, "status", lambda now=now: now)
            node.record()
            node.record()
        clock.advance(60)
    result = {
        s.series: [(v.labels, len(v.samples)) for v in metrics.get(s.series)]
        for s in metrics.list()
    }
    assert result == {
        "heroctl_disk_free_bytes": [({"node": "n1"}, 2), ({"node": "n2"}, 2)],
        "heroctl_disk_size_bytes": [({"node": "n1"}, 2), ({"node": "n2"}, 2)],
        "heroctl_raft_commit_p99_seconds": [({"node": "n1"}, 1), ({"node": "n2"}, 1)],
        "heroctl_backup_exposure_seconds": [({"dest": "far"}, 2)],
    }
    [slowest, _] = metrics.get("heroctl_raft_commit_p99_seconds")
    assert slowest.last == pytest.approx(0.001)
    [exposed] = metrics.get("heroctl_backup_exposure_seconds")
    assert exposed.last == 8


def test_nothing_is_recorded_without_a_quorum(tmp_path: Path) -> None:
    """The history gets a gap, and no error is raised."""
    replicator = InMemoryReplicator(ManualClock(time_ms=1_790_000_040_000))
    metrics = Catalogue(replicator, Keyring.create).metrics
    replicator.go_read_only()
    NodeMetricsRecorder("n1", tmp_path, replicator, metrics, dict).record()
    assert metrics.list(consistency="stale") == []
