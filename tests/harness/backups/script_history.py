"""The backups that a short program has left over months, and its node at the end of a run."""

from __future__ import annotations

from dataclasses import replace
from hashlib import sha256
from pathlib import Path
from tempfile import mkdtemp

from heroctl_core.backup.conflicts.timeline_survey import TimelineSurveyor
from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.naming.names import build_segment_name
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.pruning.facts import RetentionSettings
from heroctl_core.backup.pruning.prune import Retention
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.raft.interface import Generation
from heroctl_core.services.backup_records.backup_records import (
    Archive,
    Copy,
    CopyState,
    RetentionHold,
    Run,
    RunState,
)
from heroctl_core.services.backup_records.declarations import HOLD, ORIGIN
from heroctl_core.snapshot.archive import outline
from heroctl_core.snapshot.change_segment import ChangeSegment, SegmentHeader, encode_segment
from heroctl_core.values.timeline_ids import Lineage, format_timeline_id
from tests.harness.clock import ManualClock
from tests.harness.in_memory.changing_cluster import CLUSTER_ID, ChangingCluster
from tests.harness.in_memory.changing_cluster import KEY as SNAPSHOT_KEY
from tests.harness.in_memory.memory_node import CLUSTER, MemoryNode
from tests.harness.in_memory.memory_storage import MemoryStorage

HOUR_S = 3600


class ScriptHistory:
    """A destination with real snapshots and change segments, which a test adds in time order."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.clock = ManualClock()
        self.snapshots = MemoryStorage("far", self.clock)
        self.segments = MemoryStorage("far", self.clock)
        self.lineage: Lineage = ((1, f"{1:016x}"),)
        self.revision = 10
        self.replaces: dict[str, int] = {}
        self.ends: dict[Lineage, int] = {}  # The last revision of each former timeline.
        self.own: list[Archive] = []  # The snapshots of the current timeline.
        self.hold: RetentionHold | None = None
        self._source = ChangingCluster()
        self._source.name = CLUSTER

    def store_snapshot(self, lineage: Lineage, revision: int) -> Archive:
        source = self._source
        now_ms = self.clock.time_ms()
        source.machine.load(
            source.machine.view().rows(), revision=revision, epoch=1, time_ms=now_ms
        )
        source.lineage = lineage
        source.replaces = self.replaces if lineage == self.lineage else {}
        source.save(file := self.directory / "snapshot")
        summary = outline(file)
        archive = build_archive_record(summary)
        self.snapshots.put(archive.name, file, build_metadata(summary))
        file.unlink()
        return archive

    def store_segment(self, lineage: Lineage, revision: int) -> None:
        now_ms = self.clock.time_ms()
        head = SegmentHeader(CLUSTER_ID, lineage, 1, revision - 1, revision)
        segment = ChangeSegment(head, now_ms, now_ms, {}, bytes(32), {}, ())
        data = encode_segment(segment, None, [SNAPSHOT_KEY], lambda _: None).tobytes()
        self.segments.put_bytes(build_segment_name(head, sha256(data).hexdigest()), data)

    def run(self, hours_later: float) -> str:
        """Let the program store a snapshot and one write, and return the snapshot's name."""
        self.clock.advance(hours_later * HOUR_S)
        self.own.append(self.store_snapshot(self.lineage, self.revision + 1))
        self.revision += 2
        self.store_segment(self.lineage, self.revision)
        return self.own[-1].name

    def lose_disk(self, policy: RetentionPolicy, recorded_max: int = 100) -> None:
        """Continue as the next generation, which names up to `recorded_max` that it replaces."""
        self.ends[self.lineage] = self.revision
        self.replaces[format_timeline_id(CLUSTER_ID, *self.lineage[-1])] = self.revision
        self.replaces = dict([*self.replaces.items()][-recorded_max:])
        generation = self.lineage[-1][0] + 2  # The number in between is free for a rehearsal.
        self.lineage += ((generation, f"{generation:016x}"),)
        self.revision += 10
        self.own = []
        self.hold = RetentionHold(generation, self.revision, self.clock.time_ms(), policy)

    def open(self, policy: RetentionPolicy) -> ClosingScript:
        """Return the program's node, with its own copy of the destination."""
        return ClosingScript(self, policy)


class ClosingScript:
    """A node whose records describe the snapshots of the last timeline of a history."""

    def __init__(self, history: ScriptHistory, policy: RetentionPolicy) -> None:
        self.node = MemoryNode(Path(mkdtemp(dir=history.directory)), clock=history.clock)
        self.backups = self.node.backups
        replicator = self.node.replicator
        lineage = tuple(Generation(*entry) for entry in history.lineage)
        status = replace(replicator.status(), cluster_id=CLUSTER_ID, lineage=lineage)
        vars(replicator)["status"] = lambda: status
        for archive in history.own:
            self._record_run(archive)
        if history.hold is not None:
            HOLD.write(self.backups, history.hold)
            ORIGIN.write(self.backups, {"epoch": 1, "intact_epoch": 1, "lost_until_ms": 0})
        self.snapshots = _StorageCopy(history.snapshots)
        self.segments = _StorageCopy(history.segments)
        location = Location(self.snapshots, self.segments)
        self.surveyor = TimelineSurveyor(replicator, [location], CLUSTER, [SNAPSHOT_KEY])
        self.retention = Retention(
            replicator,
            self.backups,
            location,
            RetentionSettings(CLUSTER, "memory", policy, ["far"]),
            check_timelines=self.surveyor.check_before_deleting,
        )
        self._before = self._list_objects()

    def _record_run(self, archive: Archive) -> None:
        time_ms = archive.created_ms - 1000
        run = Run(time_ms, time_ms, "memory", "m1", state=RunState.DONE, archive=archive.name)
        good = Copy(CopyState.OK, time_ms, time_ms)
        record = replace(archive, run=run.name, copies={"far": good, "local@memory": good})
        self.backups._change_archive(archive.name, lambda _: record)
        self.backups._put_run(run)

    def _list_objects(self) -> set[str]:
        return {each.name for each in (*self.snapshots.list(), *self.segments.list())}

    @property
    def deleted(self) -> set[str]:
        return self._before - self._list_objects()

    @property
    def read_manifests(self) -> set[str]:
        return self.snapshots.read_names

    def close(self) -> set[str]:
        """Run the closing pass, and return what has been deleted."""
        self.retention.prune_before_closing(
            lambda name: self.surveyor.check_before_deleting(name, is_quick=True)
        )
        return self.deleted

    def keep_running(self) -> set[str]:
        """Run the ordinary pass, and return what has been deleted."""
        self.retention.prune_due()
        self.retention.prune_due()  # This deletes the segments.
        return self.deleted


class _StorageCopy(MemoryStorage):
    """A copy of a storage, which notes the objects whose start is read."""

    def __init__(self, original: MemoryStorage) -> None:
        super().__init__(original.name)
        self._objects = dict(original._objects)
        self.read_names = set[str]()

    def read_start(self, name: str, size_bytes: int) -> bytes:
        self.read_names.add(name)
        return super().read_start(name, size_bytes)
