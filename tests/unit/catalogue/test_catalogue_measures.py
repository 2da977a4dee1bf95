"""What a node writes about itself into the metric history."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.node.self_metrics import NodeMetricsRecorder
from heroctl_core.raft.interface import COMMIT_BOUNDS_S, CommitTimes
from tests.harness.clock import ManualClock
from tests.harness.replicator import InMemoryReplicator


def times(*counts: int) -> CommitTimes:
    """So many writes within each bound, from the lowest."""
    return CommitTimes(counts + (0,) * (len(COMMIT_BOUNDS_S) + 1 - len(counts)))


@pytest.mark.parametrize(
    ("found", "seconds"),
    [
        (times(), None),
        (times(100), 0.00099),
        (times(99, 0, 1), 0.001),
        (times(0, 50, 0, 50), 0.0099),
        (CommitTimes((0,) * len(COMMIT_BOUNDS_S) + (1,)), COMMIT_BOUNDS_S[-1]),
    ],
)
def test_the_slowest_hundredth(found: CommitTimes, seconds: float | None) -> None:
    """As far as the bounds tell; beyond the last one that is all there is to say."""
    assert found.quantile(0.99) == (None if seconds is None else pytest.approx(seconds))


def test_each_node_tells_of_itself_and_the_leader_of_destinations(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Once a minute; how long writes took is that of the writes since the minute before."""
    clock = ManualClock(time_ms=1_790_000_040_000)
    replicator = InMemoryReplicator(clock)
    look = replicator.status()
    took = {"n1": times(0, 0, 0, 0, 0, 100), "n2": times()}
    metrics = Catalogue(replicator, Keyring.create).metrics
    nodes = {
        name: NodeMetricsRecorder(name, tmp_path, replicator, metrics, lambda: {"far": 7.9})
        for name in took
    }
    for minute in range(2):
        for name, node in nodes.items():
            role = "leader" if name == "n1" else "follower"
            now = replace(look, role=role, commits=times(10 * minute + took[name].counts[0]))
            monkeypatch.setattr(replicator, "status", lambda now=now: now)
            node.record()
            node.record()
        clock.advance(60)
    found = {
        s.series: [(v.labels, len(v.samples)) for v in metrics.get(s.series)]
        for s in metrics.list()
    }
    assert found == {
        "heroctl_disk_free_bytes": [({"node": "n1"}, 2), ({"node": "n2"}, 2)],
        "heroctl_disk_size_bytes": [({"node": "n1"}, 2), ({"node": "n2"}, 2)],
        "heroctl_raft_commit_p99_seconds": [({"node": "n1"}, 1), ({"node": "n2"}, 1)],
        "heroctl_backup_exposure_seconds": [({"dest": "far"}, 2)],
    }
    [slowest, _] = metrics.get("heroctl_raft_commit_p99_seconds")
    assert slowest.last == pytest.approx(0.001)
    [exposed] = metrics.get("heroctl_backup_exposure_seconds")
    assert exposed.last == 8


def test_a_cluster_that_cannot_be_written_gets_nothing(tmp_path: Path) -> None:
    """It is a gap, not an error."""
    replicator = InMemoryReplicator(ManualClock(time_ms=1_790_000_040_000))
    metrics = Catalogue(replicator, Keyring.create).metrics
    replicator.go_read_only()
    NodeMetricsRecorder("n1", tmp_path, replicator, metrics, dict).record()
    assert metrics.list(consistency="stale") == []
