"""The cluster-wide metrics that the leader records."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest

from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.catalogue.maintenance import CatalogueMaintenance
from heroctl_core.state.backups import PAUSED
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator


def test_leader_records_one_sample_per_minute_in_one_write(
    catalogue: Catalogue, replicator: InMemoryReplicator, clock: ManualClock
) -> None:
    maintenance = CatalogueMaintenance(replicator, catalogue)
    catalogue.jobs.put("web", {})
    start_ms = clock.time_ms() // 60_000 * 60_000
    for _ in range(24):  # Simulate two minutes.
        maintenance.record_metrics()
        clock.advance(5)
    assert replicator.machine.revision in (3, 4)  # One write per minute that has started.
    (jobs,) = catalogue.metrics.get("heroctl_state_rows", labels={"kind": "jobs"})
    assert jobs.samples[:2] == ((start_ms, 1.0), (start_ms + 60_000, 1.0))
    series = {item.series: item.last for item in catalogue.metrics.list()}
    assert series["heroctl_voters_connected"] == series["heroctl_voters"] == 1
    assert {"heroctl_raft_term", "heroctl_raft_commit_index", "heroctl_revision"} <= series.keys()
    revision = replicator.machine.revision
    replicator.go_read_only()
    clock.advance(60)
    maintenance.record_metrics()
    assert replicator.machine.revision == revision


def test_leader_records_only_after_replaying_its_log(
    catalogue: Catalogue,
    replicator: InMemoryReplicator,
    clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An earlier write would fail with a needless warning. The minute is recorded afterwards."""
    maintenance = CatalogueMaintenance(replicator, catalogue)
    replaying = replace(replicator.status(), last_contact_s=math.inf)
    with monkeypatch.context() as starting:
        starting.setattr(replicator, "status", lambda: replaying)
        maintenance.record_metrics()
        assert replicator.machine.revision == 0
    maintenance.record_metrics()
    assert replicator.machine.revision == 1


def test_paused_cluster_records_no_metrics(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """A restore test compares the restored history row by row."""
    maintenance = CatalogueMaintenance(replicator, catalogue)
    catalogue.backups.change(PAUSED, lambda _: {"since_ms": 0})
    maintenance.record_metrics()
    assert catalogue.metrics.list() == []
    catalogue.backups.change(PAUSED, lambda _: None)
    maintenance.record_metrics()
    assert catalogue.metrics.list() != []
