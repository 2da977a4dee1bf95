"""Helpers for a cluster's stored backups, their records and retention."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path

from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.naming.names import build_segment_name
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.pruning.facts import RetentionSettings
from heroctl_core.backup.pruning.prune import Retention
from heroctl_core.backup.storage.base import BackupStorage
from heroctl_core.base.clock import DAY_MS
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.services.backup_records.backup_records import (
    Archive,
    Copy,
    CopyState,
    Run,
    RunState,
)
from heroctl_core.services.backup_records.backup_store import Backups
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.snapshot.archive import Outline
from heroctl_core.snapshot.change_segment import SegmentHeader
from heroctl_core.snapshot.manifest import Manifest, ManifestHeader
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator

NOW_MS = 1_797_390_000_000  # 2026-12-16T03:00:00Z
OURS, THEIRS = "00" * 16, "b2" * 16  # OURS is the in-memory replicator's id.


def outline_of(days_ago: float, cluster_id: str = OURS, cluster: str = "shop") -> Outline:
    """Return the outline of a 1000-byte archive of the given age."""
    header = ManifestHeader(
        cluster_name=cluster,
        cluster_id=cluster_id,
        lineage=((1, "ab"),),
        epoch=1,
        revision=10_000 - int(days_ago * 10),
        raft_index=1,
        raft_term=1,
        created_ms=NOW_MS - int(days_ago * DAY_MS),
        time_ms=0,
        node="n1",
    )
    return Outline(Manifest(header, (), None), (), f"{int(days_ago):064x}", 1000)


def segment_name(days_ago: float, cluster_id: str = OURS, generation: int = 1) -> str:
    """Return the name of a segment that ends at the state of outline_of(days_ago)."""
    revision = 10_000 - int(days_ago * 10)
    head = SegmentHeader(cluster_id, ((generation, "ab" * 8),), 1, revision - 1, revision)
    return build_segment_name(head, f"{revision:064x}")


class Shop:
    """A cluster with backup records, a five-day retention policy and a manual clock."""

    def __init__(self, folder: Path) -> None:
        self.clock = ManualClock(NOW_MS)
        self.replicator = InMemoryReplicator(self.clock)
        keyring = Keyring.create()
        self.backups: Backups = Catalogue(self.replicator, lambda: keyring).backups
        self._source = folder / "archive"
        self._source.write_bytes(bytes(1000))

    def put(self, storage: BackupStorage, outline: Outline) -> str:
        """Store an archive without recording it, and return its name."""
        name = build_archive_record(outline).name
        storage.put(name, self._source, build_metadata(outline))
        return name

    def remember(self, outline: Outline, **states: CopyState) -> Archive:
        """Record an archive with copies by destination; `local` is the directory of n1."""
        copies = {
            {"local": "local@n1"}.get(name, name): Copy(state, NOW_MS, verified_ms=NOW_MS)
            for name, state in states.items()
        }
        archive = replace(build_archive_record(outline), copies=copies)
        self.backups._change_archive(archive.name, lambda _: archive)
        return archive

    def ran(self, archive: str | None) -> None:
        """Record a run that made `archive`, or failed if it is None."""
        now_ms = self.clock.time_ms()
        state = RunState.DONE if archive else RunState.FAILED
        self.backups._put_run(Run(now_ms, now_ms, "n1", "m1", state=state, archive=archive))

    def retention(
        self,
        storage: BackupStorage,
        *,
        days: int = 5,
        node: str = "n1",
        keys: Sequence[BackupKey] = (),
        changes: BackupStorage | None = None,
        changes_days: int = 0,
        is_bucket: bool = False,
    ) -> Retention:
        """Return a node's retention for a destination."""
        policy = RetentionPolicy(days, keep_at_least=3, changes_days=changes_days)
        settings = RetentionSettings("shop", node, policy, ("near", "far"), is_bucket=is_bucket)
        location = Location(storage, changes)
        return Retention(self.replicator, self.backups, location, settings, keys=keys)

    def fill(self, storage: BackupStorage, days: Iterable[int]) -> list[str]:
        """Store and record a verified archive for each age, and a run; return the names."""
        names = []
        for day in days:
            names.append(self.put(storage, outline_of(day)))
            self.remember(outline_of(day), local=CopyState.OK, **{storage.name: CopyState.OK})
        self.ran(names[0])
        return names


def names_at(storage: BackupStorage) -> set[str]:
    """Return the names of all objects at a destination."""
    return {listed.name for listed in storage.list()}
