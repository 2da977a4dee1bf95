"""A versioned destination in memory that counts requests, and clusters that back up to it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from typing import BinaryIO

from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.naming.names import VERSION_SEPARATOR, strip_version
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.storage.base import ListedObject, ObjectHead, ProgressCallback, no_progress
from heroctl_core.snapshot.archive import outline
from heroctl_core.values.timeline_ids import format_timeline_id
from tests.harness.in_memory.changing_cluster import ChangingCluster
from tests.harness.in_memory.memory_storage import MemoryStorage


class VersionedStorage(MemoryStorage):
    """Keep deleted objects as former versions. `counts` has the names listed and objects read."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self.counts = Counter[str]()
        self._versions: dict[str, tuple[bytes, ObjectHead]] = {}
        self._ids = count()

    def hide(self, name: str) -> None:
        """Delete an object as a versioned bucket does."""
        self._versions[f"{name}{VERSION_SEPARATOR}{next(self._ids)}"] = self._objects.pop(name)

    def list(self, after: str = "") -> Iterator[ListedObject]:
        for listed in super().list(after):
            self.counts["listed"] += 1
            yield listed

    def list_versions(self, after: str = "") -> Iterator[ListedObject]:
        for name, (_, head) in sorted(self._versions.items()):
            if strip_version(name) > after:
                yield ListedObject(name, head.size_bytes, head.modified_ms)

    def get(self, name: str, sink: BinaryIO, progress: ProgressCallback = no_progress) -> None:
        self.counts["downloaded"] += 1
        super().get(name, sink, progress)

    def _get_object(self, operation: str, name: str) -> tuple[bytes, ObjectHead]:
        return self._versions.get(name) or super()._get_object(operation, name)


class Bucket:
    """One destination. `directory` is used for temporary files."""

    def __init__(self, directory: Path, name: str = "far") -> None:
        self.snapshots = VersionedStorage(name)
        self.segments = VersionedStorage(name)
        self.location = Location(self.snapshots, self.segments)
        self._file = directory / f"upload-to-{name}"

    def store_snapshot(self, cluster: ChangingCluster) -> str:
        """Store a snapshot of the cluster and return its name."""
        self._file.unlink(missing_ok=True)
        cluster.save(self._file)
        archive_outline = outline(self._file)
        name = build_archive_record(archive_outline).name
        self.snapshots.put(name, self._file, build_metadata(archive_outline))
        return name

    def store_segment(self, cluster: ChangingCluster) -> str:
        """Store the changes since the last segment and return the segment's name."""
        name = cluster.store_segment()
        self.segments.put_bytes(name, cluster.files[name])
        return name


def get_timeline_id(cluster: ChangingCluster) -> str:
    """Return the id of the cluster's current timeline."""
    return format_timeline_id(cluster.cluster_id, *cluster.lineage[-1])


def restore(source: ChangingCluster, seed: int, revision: int) -> ChangingCluster:
    """Return a new generation with the rows of `source`, which continues at `revision`."""
    cluster = source.copy(seed)
    view = cluster.machine.view()
    cluster.machine.load(
        view.rows(),
        revision=revision,
        epoch=view.epoch + 1,
        time_ms=view.time_ms,
        versions=view.versions,
    )
    cluster.stored = revision
    cluster.lineage = (*source.lineage, (source.lineage[-1][0] + 1, f"{seed:016x}"))
    return cluster
