"""An in-memory node that makes real archives, with destinations that can fail on demand."""

from __future__ import annotations

from hashlib import sha256
from pathlib import Path

from heroctl_core.backup.conflicts.collisions import CollisionCheck
from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.naming.names import build_segment_name
from heroctl_core.backup.runs.run import BackupCounters, Runner
from heroctl_core.backup.runs.scheduler import RunPlanner
from heroctl_core.backup.runs.upload import SnapshotUploader
from heroctl_core.backup.storage.base import BackupStorage
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.base.schedule import Schedule
from heroctl_core.services.backup_records.backup_records import Archive, Copy
from heroctl_core.snapshot.change_segment import ChangeSegment, SegmentHeader, encode_segment
from tests.harness.clock import ManualClock
from tests.harness.in_memory.memory_node import CLUSTER, KEY, MemoryNode
from tests.harness.in_memory.memory_storage import MemoryStorage

DAY_MS = 24 * 3600 * 1000


def store_empty_segment(storage: MemoryStorage, head: SegmentHeader) -> str:
    """Store an authentic change segment, and return its name."""
    segment = ChangeSegment(head, 1, 1, {}, bytes(32), {}, ())
    data = encode_segment(segment, None, [KEY], lambda _: None).tobytes()
    name = build_segment_name(head, sha256(data).hexdigest())
    storage.put_bytes(name, data)
    return name


class BackedUp:
    """A node whose background tasks the test calls directly."""

    def __init__(self, folder: Path, schedule: str = "0 3 * * *") -> None:
        self.folder = folder / "backups"
        self.folder.mkdir()
        self.clock = ManualClock()
        self.node = MemoryNode(folder, clock=self.clock)
        self.backups = self.node.backups
        self.stores = {name: MemoryStorage(name, self.clock) for name in ("near", "far")}
        self.changes = {name: MemoryStorage(name, self.clock) for name in self.stores}
        self.own = DirectoryStorage("local@memory", self.folder)
        self.tally = BackupCounters()
        self.closing = False
        self.write_only: set[str] = set()
        self._spool = folder
        self.runner = Runner(
            self.node.replicator,
            self.backups,
            self.node.snapshot,
            self.clock,
            self.tally,
            node="memory",
            spool_dir=folder,
            local=self.own,
            destinations=list(self.stores),
        )
        self.planner = RunPlanner(
            self.node.replicator, self.backups, self.runner, Schedule(schedule), jitter_s=0
        )
        self.restart()

    def open_collision_check(self) -> CollisionCheck:
        locations = [Location(store, self.changes.get(name)) for name, store in self.stores.items()]
        replicator = self.node.replicator
        return CollisionCheck(replicator, self.backups, locations, CLUSTER, [KEY], self.clock)

    def restart(self) -> None:
        """Recreate the uploaders, which discards their in-memory state."""
        stores: list[BackupStorage] = [self.own, *self.stores.values()]
        self.uploads = {
            store.name: SnapshotUploader(
                self.node.replicator,
                self.backups,
                store,
                [KEY],
                self.clock,
                self.tally,
                node="memory",
                directory=self.folder,
                spool_dir=self._spool,
                collisions=self.open_collision_check(),
                is_closing=lambda: self.closing,
                is_write_only=store.name in self.write_only,
            )
            for store in stores
        }

    def declare_write_only(self, destination: str) -> None:
        """Set `write_only` for a destination, and reload."""
        self.write_only.add(destination)
        BackedUp.restart(self)

    def store(self) -> None:
        """Upload pending archives to each destination."""
        for uploads in self.uploads.values():
            uploads.upload_pending()

    @property
    def newest(self) -> Archive:
        return self.backups.archives()[0]

    def copies(self) -> dict[str, str]:
        """Return the state of each copy of the newest archive."""
        return {name: str(copy.state) for name, copy in self.newest.copies.items()}

    def copy(self, name: str) -> Copy:
        return self.newest.copies[name]
