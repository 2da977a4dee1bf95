"""A node with the product's uploads, retention, verification and self-repair, run step by step."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from heroctl_core.backup.conflicts.collisions import CollisionCheck
from heroctl_core.backup.conflicts.timeline_survey import TimelineSurveyor
from heroctl_core.backup.continuous.segment_writer import SegmentWriter
from heroctl_core.backup.continuous.sender import SegmentSender
from heroctl_core.backup.continuous.spool import Spool
from heroctl_core.backup.health import damage_recorder
from heroctl_core.backup.health.lag import LagSummary
from heroctl_core.backup.health.protection import Protection, derive_protection
from heroctl_core.backup.health.safety import read_evidence
from heroctl_core.backup.inventory.catalog import Catalog, Location
from heroctl_core.backup.inventory.destination_contents import describe_destinations
from heroctl_core.backup.pruning.facts import RetentionSettings
from heroctl_core.backup.pruning.prune import Retention
from heroctl_core.backup.repair.reading import ObjectReader
from heroctl_core.backup.repair.service import SelfRepair
from heroctl_core.backup.runs.run import BackupCounters, Runner
from heroctl_core.backup.runs.save import SnapshotSaver
from heroctl_core.backup.runs.scheduler import RunPlanner
from heroctl_core.backup.runs.upload import SnapshotUploader
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.backup.stored_archives import StoredBackups
from heroctl_core.base.clock import DAY_MS
from heroctl_core.base.schedule import Schedule
from heroctl_core.config.model import Backup, Cluster, Config, Node
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.errors import HeroctlError
from heroctl_core.raft.interface import Generation
from heroctl_core.recovery.source.downloads import Reporter
from heroctl_core.recovery.source.verification import verify_destinations
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.services.rotation import KeyringSource

from ..clock import ManualClock
from ..in_memory.memory_node import KEY
from ..in_memory.replicator import InMemoryReplicator

_NODE: Final = "memory"

# Returns the destinations as one of the node's services sees them: upload, verify, repair or prune.
OpenLocations = Callable[[str], Sequence[Location]]


class UpkeepCluster:
    """A cluster of one node. Its id is the same as that of every other `UpkeepCluster`."""

    def __init__(
        self,
        name: str,
        lineage: tuple[Generation, ...],
        block: Backup,
        directory: Path,
        clock: ManualClock,
        open_locations: OpenLocations,
    ) -> None:
        self.name = name
        self._config = Config(cluster=Cluster(name=name), node=Node(name=_NODE), backup=block)
        self._directory = directory
        self._clock = clock
        self._open_locations = open_locations
        self.replicator = replicator = InMemoryReplicator(clock)
        read_status = replicator.status
        vars(replicator)["status"] = lambda: replace(read_status(), lineage=lineage)
        self.catalogue = Catalogue(replicator, lambda: self._keyring.get_or_create())
        self.backups = self.catalogue.backups
        self._keyring: KeyringSource = KeyringSource(
            replicator, self.catalogue.writer, lambda: [KEY]
        )
        (directory / "backups").mkdir(parents=True)
        self.own = Location(DirectoryStorage(f"local@{_NODE}", directory / "backups"))

    def start(self) -> None:
        """Create the services. As after a change of leader, only disk and records are kept."""
        replicator = self.replicator
        backups = self.backups
        clock = self._clock
        replicator.machine.ensure_journal()
        own = self.own
        locations = self._open_locations("upload")
        counters = BackupCounters()
        spool = Spool(self._directory / "unsent")
        collisions = CollisionCheck(replicator, backups, locations, self.name, [KEY], clock)
        senders = [
            SegmentSender(replicator, backups, each.segments, spool, clock, collisions)
            for each in locations
            if each.segments
        ]
        self._writer = SegmentWriter(
            replicator,
            backups,
            self._keyring,
            lambda: [KEY],
            spool,
            senders,
            clock,
            node=_NODE,
            every_s=10,
        )
        write_only = {each.name for each in self._config.backup.storage if each.write_only}
        uploaders = [
            SnapshotUploader(
                *(replicator, backups, each.snapshots, [KEY], clock, counters),
                node=_NODE,
                directory=self._directory / "backups",
                spool_dir=self._directory,
                collisions=collisions,
                is_closing=lambda: False,
                is_write_only=each.name in write_only,
            )
            for each in (own, *locations)
        ]
        retentions = self._open_retentions(own)
        traits = describe_destinations(self._config.backup.storage)
        self.stored = StoredBackups(replicator, backups, retentions, traits)
        continuous = [
            self._writer.flush_if_due,
            *(sender.send_due for sender in senders),
            self._writer.run_maintenance,
        ]
        self._tasks: list[Callable[[], object]] = [
            self._open_planner(own, counters).run_due,
            *(uploader.upload_pending for uploader in uploaders),
            *(continuous if self._config.backup.continuous else ()),
            *(retention.prune_due for retention in retentions),
            *(repair.run_due for repair in self._open_repairs(own)),
        ]

    def run_tasks(self) -> None:
        """Run every background task once. As in a node, one that fails does not stop the others."""
        for task in self._tasks:
            with suppress(HeroctlError):
                task()

    def verify(self) -> None:
        """Do what `heroctl backup verify` does."""
        self._writer.update_lag()
        replicator = self.replicator
        backups = self.backups
        block = self._config.backup
        names = [storage.name for storage in block.storage]
        now_ms = self._clock.time_ms()
        recorder = damage_recorder.DamageRecorder(
            lambda: damage_recorder.read_expectations(
                backups, replicator.status(), names, self._writer.lag_tracker.lags
            ),
            lambda name, judgement: damage_recorder.record_judgement(
                backups, name, judgement, replicator.machine.revision, now_ms
            ),
        )
        verify_destinations(
            *(Catalog(self._open_locations("verify"), self.name, [KEY]), [KEY], Reporter()),
            self._directory,
            window_start_ms=now_ms - RetentionPolicy.from_config(block).changes_days * DAY_MS,
            recorder=recorder,
        )

    def read_protection(self) -> Protection:
        """Return what the status, the metrics, the alerts and the console show."""
        self._writer.update_lag()
        now_ms = self._clock.time_ms()
        storages = self._config.backup.storage
        offsite = [storage.name for storage in storages if storage.offsite]
        uploads = None
        if self._config.backup.continuous:
            uploads = LagSummary(
                self._writer.lag_tracker.lags, offsite, now_ms, leads=True, has_leader=True
            )
        evidence = read_evidence(self.backups, self.replicator.status().lineage[-1].number)
        return derive_protection(evidence, storages, uploads, now_ms)

    def _open_planner(self, own: Location, counters: BackupCounters) -> RunPlanner:
        saver = SnapshotSaver(
            *(self.replicator, self.catalogue.writer, self._keyring.get_from_view, lambda: [KEY]),
            self._directory,
            cluster=self.name,
            node=_NODE,
        )
        runner = Runner(
            *(self.replicator, self.backups, saver, self._clock, counters),
            node=_NODE,
            spool_dir=self._directory,
            local=own.snapshots,
            destinations=[storage.name for storage in self._config.backup.storage],
        )
        return RunPlanner(self.replicator, self.backups, runner, Schedule("0 3 * * *"), jitter_s=0)

    def _open_retentions(self, own: Location) -> list[Retention]:
        locations = [own, *self._open_locations("prune")]
        surveyor = TimelineSurveyor(self.replicator, locations, self.name, [KEY])
        policy = RetentionPolicy.from_config(self._config.backup)
        destinations = [location.name for location in locations[1:]]
        return [
            Retention(
                *(self.replicator, self.backups, Location(each.snapshots, each.segments)),
                RetentionSettings(self.name, _NODE, policy, destinations),
                keys=[KEY],
                check_timelines=surveyor.check_before_deleting,
            )
            for each in locations
        ]

    def _open_repairs(self, own: Location) -> list[SelfRepair]:
        locations = [*self._open_locations("repair"), own]
        return [
            SelfRepair(
                *(self._config, self.replicator, self.backups, self._clock),
                ObjectReader([KEY], self._directory),
                location,
                [other for other in locations if other is not location],
                key_ids=lambda: [KEY.key_id],
                unsent_dir=self._directory / "unsent",
            )
            for location in locations
        ]
