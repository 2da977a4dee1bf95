"""Delete backups or make them unreadable, and compare what the cluster claims with a restore.

Ten minutes after a mishap, a restore reaches the reported recovery point, or that point is unknown.
Every copy of the newest snapshot that counts for the 3-2-1 rule exists and can be read. No operator
runs a command. Write-only destinations and changed bytes are the manual's exceptions.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import Final
from unittest.mock import patch

from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.naming.names import parse_archive_name, parse_segment_name
from heroctl_core.backup.storage.base import BackupStorage
from heroctl_core.config.model import Backup, Continuous, Storage
from heroctl_core.errors import PermissionMissing, StorageDenied, StorageError, StorageUnavailable
from heroctl_core.raft.interface import Generation
from heroctl_core.recovery.source.repository import BackupRepository
from heroctl_core.recovery.source.request import RecoveryRequest
from heroctl_core.services.backup_records.failed_checks import find_failed_checks

from ..clock import ManualClock
from ..in_memory.memory_node import KEY
from ..in_memory.memory_storage import MemoryStorage
from .backup_outages import Delivery, restore
from .invariants import Violation
from .outages import intercept_requests
from .upkeep_cluster import UpkeepCluster

_NOTICE_S: Final = 600
_STEP_S: Final = 100
_DAY_S: Final = 86_400
_DESTINATIONS: Final = ("near", "far")
_MISHAPS: Final = (
    "empty_destination",
    "delete_newest_objects",
    "delete_segment",
    "truncate_snapshot",
    "delete_local_copy",
    "refuse_requests",
    "refuse_requests",
)
_READS: Final = ("get", "read_start")
_WRITES: Final = ("put", "put_bytes")
_EVERYTHING: Final = (*_READS, *_WRITES, "head", "list", "list_versions", "delete")
_REFUSALS: Final = {
    "deleted bucket": (StorageDenied, _EVERYTHING),
    "outage": (StorageUnavailable, _EVERYTHING),
    "removed policy": (PermissionMissing, _EVERYTHING),
    "denied reads": (PermissionMissing, _READS),
    "cold storage": (StorageDenied, _READS),
    "failing listings": (StorageUnavailable, ("list",)),
    "full": (StorageUnavailable, _WRITES),  # Self-repair then cannot make a wrong claim true.
}


class ProtectionModel:
    """One cluster and a random sequence of mishaps. `run` raises Violation."""

    def __init__(self, random: Random, directory: Path, stats: Counter[str]) -> None:
        self._random = random
        self._directory = directory / "protected"
        self._stats = stats
        self._clock = ManualClock()
        self._snapshots = {name: MemoryStorage(name, self._clock) for name in _DESTINATIONS}
        self._segments = {name: MemoryStorage(name, self._clock) for name in _DESTINATIONS}
        self._refusals: dict[str, str] = {}
        self._write_times_ms: dict[int, int] = {}  # The keys are revisions.
        self._log: list[str] = []
        self._offsite = random.choice(((), ("far",), _DESTINATIONS))
        storages = (Storage("s3", n, bucket=n, offsite=n in self._offsite) for n in _DESTINATIONS)
        continuous = Continuous(keep_days=1) if random.random() < 0.6 else None
        block = Backup(storage=tuple(storages), continuous=continuous)
        lineage = (Generation(1, "a" * 32),)
        self._cluster = UpkeepCluster(
            "shop", lineage, block, self._directory, self._clock, self._open_locations
        )

    def run(self) -> None:
        """Back up for some days, cause the mishaps, and check that the marks end with them."""
        with patch.object(logging.getLogger("heroctl.backup"), "disabled", True):
            self._cluster.start()
            for _ in range(self._random.randint(1, 4)):
                self._clock.advance(_DAY_S)
                self._work(2 * _STEP_S, write_chance=1)
            for _ in range(3):
                self._cause_mishaps()
                self._work(_NOTICE_S, write_chance=self._random.choice((0, 0.5)))
                self._check_recovery_point()
                self._check_counted_copies()
            self._check_recovery_from_mishaps()

    def _cause_mishaps(self) -> None:
        if self._random.random() < 0.2:
            self._log.append("change of leader")
            self._cluster.start()
        for mishap in self._random.choices(_MISHAPS, k=self._random.randint(1, 2)):
            for destination in self._random.sample(_DESTINATIONS, self._random.randint(1, 2)):
                self._log.append(f"{mishap} {destination}")
                getattr(self, mishap)(destination)

    def empty_destination(self, destination: str) -> None:
        for _, storage, name in self._list_objects(destination):
            storage.delete(name)

    def delete_newest_objects(self, destination: str) -> None:
        """Roll the destination back, as putting an older copy of it in its place does."""
        for _, storage, name in self._list_objects(destination)[-self._random.randint(1, 6) :]:
            storage.delete(name)

    def delete_segment(self, destination: str) -> None:
        if segments := [*self._segments[destination].list()][-3:]:
            self._segments[destination].delete(self._random.choice(segments).name)

    def truncate_snapshot(self, destination: str) -> None:
        storage = self._snapshots[destination]
        for listed in [each for each in storage.list() if parse_archive_name(each.name)][-1:]:
            storage.damage(listed.name, storage.read_start(listed.name, listed.size_bytes // 2))

    def delete_local_copy(self, _destination: str) -> None:
        for file in (self._directory / "backups").glob("*.tar.gz"):
            file.unlink()

    def refuse_requests(self, destination: str) -> None:
        self._refusals[destination] = self._random.choice([*_REFUSALS])
        self._log[-1] += f" ({self._refusals[destination]})"

    def _check_recovery_point(self) -> None:
        point = self._cluster.read_protection().recovery_point
        if point is None or point.seconds is None:
            self._stats["withdrawn recovery points"] += 1
            return
        safe_until_ms = self._clock.time_ms() - point.seconds * 1000
        safe = (each for each, at_ms in self._write_times_ms.items() if at_ms < safe_until_ms)
        promised = max(safe, default=1)
        delivered = max(map(self._restore_from, self._offsite or _DESTINATIONS))
        if delivered < promised:
            self._fail(f"false claim: {point.text}, but a restore gives {delivered} of {promised}")
        self._stats["confirmed recovery points"] += 1

    def _restore_from(self, destination: str) -> int:
        """Return the revision that a restore from one destination reaches, or 0."""
        locations = [each for each in self._open_locations() if each.name == destination]
        repository = BackupRepository(locations, "shop", [KEY], spool_dir=self._directory)
        result = restore(repository, RecoveryRequest(allow_older=True))
        return result.state[1] if isinstance(result, Delivery) else 0

    def _check_counted_copies(self) -> None:
        newest = self._cluster.stored.overview().snapshots[0]
        size_bytes = newest.archive.size_bytes
        for location in (self._cluster.own, *self._open_locations()):
            if newest.copies.get(location.name) != "ok":
                continue
            try:
                content = location.snapshots.read_start(newest.archive.name, size_bytes)
            except StorageError:
                content = b""
            if len(content) != size_bytes:
                self._fail(f"false claim: the copy at {location.name} counts, but cannot be read")

    def _check_recovery_from_mishaps(self) -> None:
        self._refusals.clear()
        for _ in range(2):  # Uploads and repairs back off for up to an hour.
            self._clock.advance(3600)
            self._work(2 * _STEP_S, write_chance=0)
        if failures := find_failed_checks(self._cluster.backups.archives()):
            self._fail(f"endless mark: {failures}")

    def _work(self, seconds: int, write_chance: float) -> None:
        for _ in range(seconds // _STEP_S):
            if self._random.random() < write_chance:
                self._cluster.catalogue.jobs.put("web", {"at": self._clock.time_ms()})
                revision = self._cluster.replicator.machine.revision
                self._write_times_ms[revision] = self._clock.time_ms()
            self._clock.advance(_STEP_S)
            self._cluster.run_tasks()

    def _list_objects(self, destination: str) -> list[tuple[int, MemoryStorage, str]]:
        """Return the revision, storage and name of each backup object, oldest first."""
        objects = (
            (parsed.revision, storage, listed.name)
            for storage in (self._segments[destination], self._snapshots[destination])
            for listed in storage.list()
            if (parsed := parse_segment_name(listed.name) or parse_archive_name(listed.name))
        )
        return sorted(objects, key=lambda entry: entry[0])

    def _open_locations(self, _service: str = "") -> Sequence[Location]:
        def wrap(storage: MemoryStorage) -> BackupStorage:
            return intercept_requests(storage, partial(self._refuse, storage.name))

        return [Location(wrap(self._snapshots[n]), wrap(self._segments[n])) for n in _DESTINATIONS]

    def _refuse(self, destination: str, operation: str, _name: str) -> None:
        if refusal := self._refusals.get(destination):
            error, operations = _REFUSALS[refusal]
            if operation in operations:
                raise error(f"{destination}: {refusal}")

    def _fail(self, violation: str) -> None:
        raise Violation(f"{violation} after {', '.join(self._log)}")
