"""An in-memory leader with a timeline monitor, among whose backups a test plants rivals."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.backup.conflicts.timeline_monitor import (
    TimelineMonitor,
)
from heroctl_core.backup.conflicts.timeline_survey import TimelineSurveyor
from heroctl_core.backup.inventory.catalog import Location, read_header
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.pruning.facts import RetentionSettings
from heroctl_core.backup.pruning.prune import Retention
from heroctl_core.backup.storage.base import BackupStorage
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.raft.interface import Generation
from heroctl_core.snapshot.archive import outline
from heroctl_core.values.timeline_ids import format_timeline_id
from tests.harness.backups.backed_up import BackedUp
from tests.harness.in_memory.changing_cluster import ChangingCluster
from tests.harness.in_memory.memory_node import CLUSTER, KEY

OTHER_ID = "fe" * 16
DAY_S = 86_400


class MonitoredLeader(BackedUp):
    """A leader with a monitor. `advances` has the calls that would start a new epoch."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.advances: list[Sequence[tuple[int, int]]] = []
        locations = [Location(self.own), *map(Location, self.stores.values())]
        self.surveyor = TimelineSurveyor(self.node.replicator, locations, CLUSTER, [KEY])
        self.monitor = TimelineMonitor(
            self.node.replicator,
            self.backups,
            self.surveyor,
            self.clock,
            self.advances.append,
            node="memory",
        )
        self.runner._prepare = self.monitor.prepare_snapshot

    def back_up(self, *, accept_older: bool = False) -> dict[str, int]:
        """Store a snapshot, check the timelines, and return the snapshot's `replaces`."""
        self.clock.advance(600)
        self.node._planned.request_run(accept_older=accept_older)
        return self.work()

    def work(self) -> dict[str, int]:
        run = self.planner.run_due()
        assert run is not None and run.archive is not None, run
        self.store()
        self.monitor.check_due()
        return dict(read_header(self.own, run.archive).replaces)

    def plant(
        self, lineage: tuple[tuple[int, str], ...], revision: int, cluster_id: str = ""
    ) -> str:
        """Put another cluster's snapshot into `far`, and return its timeline id."""
        cluster_id = cluster_id or self.node.replicator.status().cluster_id
        other = ChangingCluster()
        file = self.folder.parent / f"planted-{revision}"
        view = other.machine.view()
        now_ms = self.clock.time_ms()
        other.machine.load(view.rows(), revision=revision, epoch=1, time_ms=now_ms)
        other.name = CLUSTER
        other.cluster_id = cluster_id
        other.lineage = lineage
        other.save(file)
        found = outline(file)
        self.stores["far"].put(build_archive_record(found).name, file, build_metadata(found))
        return format_timeline_id(cluster_id, *lineage[-1])

    @property
    def lineage(self) -> tuple[tuple[int, str], ...]:
        return tuple((g.number, g.restore_id) for g in self.node.replicator.status().lineage)

    def restore(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Continue as the next generation."""
        replicator = self.node.replicator
        status = replicator.status()
        restored = replace(status, lineage=(*status.lineage, Generation(2, "b" * 16)))
        monkeypatch.setattr(replicator, "status", lambda: restored)
        replicator.machine._rows.epoch += 1
        replicator.machine._rows.publish()

    def open_retention(self, storage: BackupStorage | None = None, **policy: Any) -> Retention:
        """Return retention at `far` or at `storage`. It keeps one day and at least one snapshot."""
        kept = RetentionPolicy(1, **{"keep_at_least": 1, **policy})
        return Retention(
            *(self.node.replicator, self.backups, Location(storage or self.stores["far"])),
            RetentionSettings(CLUSTER, "memory", kept, [*self.stores]),
            check_timelines=self.surveyor.check_before_deleting,
        )

    def is_retention_blocked(self) -> bool:
        return self.open_retention().plan().no_base_reason == "timelines of this cluster conflict"

    def back_up_with_one_expired(self) -> str:
        """Store two snapshots that are two days apart, and return the name of the first."""
        self.back_up()
        expired = self.newest.name
        self.clock.advance(2 * DAY_S)
        self.back_up()
        return expired

    def list_far(self) -> set[str]:
        return {listed.name for listed in self.stores["far"].list()}
