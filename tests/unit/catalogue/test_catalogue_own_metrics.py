"""What the cluster records of itself."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest

from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.catalogue.maintenance import CatalogueMaintenance
from heroctl_core.state.backups import PAUSED
from tests.harness.clock import ManualClock
from tests.harness.replicator import InMemoryReplicator


def test_each_minute_has_one_sample_in_one_write(
    catalogue: Catalogue, replicator: InMemoryReplicator, clock: ManualClock
) -> None:
    """At the full minute, whenever the leader looks; a node that does not lead writes nothing."""
    own = CatalogueMaintenance(replicator, catalogue)
    catalogue.jobs.put("web", {})
    start_ms = clock.time_ms() // 60_000 * 60_000
    for _ in range(24):  # two minutes
        own.record_metrics()
        clock.advance(5)
    assert replicator.machine.revision in (3, 4)  # as many as minutes have begun
    (jobs,) = catalogue.metrics.get("heroctl_state_rows", labels={"kind": "jobs"})
    assert jobs.samples[:2] == ((start_ms, 1.0), (start_ms + 60_000, 1.0))
    series = {each.series: each.last for each in catalogue.metrics.list()}
    assert series["heroctl_voters_connected"] == series["heroctl_voters"] == 1
    assert {"heroctl_raft_term", "heroctl_raft_commit_index", "heroctl_revision"} <= series.keys()
    revision = replicator.machine.revision
    replicator.go_read_only()
    clock.advance(60)
    own.record_metrics()
    assert replicator.machine.revision == revision


def test_a_leader_that_reads_its_log_records_a_moment_later(
    catalogue: Catalogue,
    replicator: InMemoryReplicator,
    clock: ManualClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """After a start nothing can be written before that: it would be a warning for nothing. The
    minute is not lost."""
    own = CatalogueMaintenance(replicator, catalogue)
    reads = replace(replicator.status(), last_contact_s=math.inf)
    with monkeypatch.context() as starting:
        starting.setattr(replicator, "status", lambda: reads)
        own.record_metrics()
        assert replicator.machine.revision == 0
    own.record_metrics()
    assert replicator.machine.revision == 1


def test_a_paused_cluster_keeps_the_history_that_was_restored(
    catalogue: Catalogue, replicator: InMemoryReplicator
) -> None:
    """A restore test compares it row by row, and a minute may begin at that moment."""
    own = CatalogueMaintenance(replicator, catalogue)
    catalogue.backups.change(PAUSED, lambda _: {"since_ms": 0})
    own.record_metrics()
    assert catalogue.metrics.list() == []
    catalogue.backups.change(PAUSED, lambda _: None)
    own.record_metrics()
    assert catalogue.metrics.list() != []
