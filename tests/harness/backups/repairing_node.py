"""A node with self-repair and real destinations, whose background tasks the test calls directly."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.inventory.findings import build_finding
from heroctl_core.backup.repair.reading import ObjectReader
from heroctl_core.backup.repair.service import SelfRepair
from heroctl_core.backup.storage.factory import open_segment_storage, open_storage
from heroctl_core.config import model
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.services.backup_records.backup_records import SELF_REPAIR
from heroctl_core.services.backup_records.backup_store import change_damage, read_damage
from heroctl_core.services.backup_records.damage import DamageFinding
from tests.harness.backups.continuous_node import ContinuousNode, put
from tests.harness.in_memory.memory_node import CLUSTER, KEY
from tests.harness.injectors.damage import overwrite

HOUR_S = 3600
DAY_S = 86_400


def flip_byte(path: Path) -> None:
    """Damage a file without changing its size."""
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    overwrite(path, bytes(data))


class RepairingNode(ContinuousNode):
    """A node whose destinations are the directories near and far, unless `far` describes one."""

    def __init__(self, folder: Path, far: model.Storage | None = None) -> None:
        super().__init__(folder)
        self.root = folder
        self.losses: list[DamageFinding] = []
        entries = [model.Storage("local", name, path=folder / name) for name in self.stores]
        for name in self.stores:
            (folder / name).mkdir()
        entries[1] = far or entries[1]
        self.stores = {entry.name: open_storage(entry) for entry in entries}  # type: ignore[misc]
        self.changes = {e.name: open_segment_storage(e) for e in entries}  # type: ignore[misc]
        self.block = model.Backup(storage=tuple(entries), continuous=model.Continuous())
        self.restart()
        self.begin()
        self.restart_repairs()

    def restart_repairs(self, keys: Sequence[BackupKey] = (KEY,), node: str = "memory") -> None:
        """Recreate self-repair, as a restart or a new leader does. The first key encrypts."""
        config = model.Config(
            cluster=model.Cluster(name=CLUSTER), node=model.Node(name=node), backup=self.block
        )
        locations = [Location(self.stores[name], self.changes[name]) for name in self.stores]
        locations += [Location(self.own)] if node == "memory" else []
        self.repairs = [
            SelfRepair(
                config,
                self.node.replicator,
                self.backups,
                self.clock,
                ObjectReader(keys, self.root),
                location,
                [other for other in locations if other is not location],
                key_ids=lambda: [(keys or [KEY])[0].key_id],
                unsent_dir=self.folder / "unsent",
                report_loss=self.losses.append,
            )
            for location in locations
        ]

    def turn_off_continuous_backup(self) -> None:
        self.block = replace(self.block, continuous=None)
        self.restart_repairs()

    def repair(self, seconds: float = 0) -> None:
        """Advance the clock, and run the rounds that are due."""
        self.clock.advance(seconds)
        for repair in self.repairs:
            repair.run_due()

    def write(self, *names: str) -> None:
        """Store one segment for each name, and record the progress."""
        for name in names:
            put(self, name)
            self.advance()
        self.advance(60)
        self.advance(0)  # This trims the spool.

    def take_snapshot(self) -> str:
        self.clock.advance(1)
        self.node._planned.request_run()
        self.save()
        return self.newest.name

    def list_segment_files(self, destination: str = "near") -> list[Path]:
        return sorted((self.root / destination / "changes").iterdir())

    def report(self, name: str, destination: str = "near") -> None:
        """Record a finding, as `backup verify` does."""
        finding = build_finding(name, self.clock.time_ms(), "verification")
        change_damage(self.backups, destination, lambda damage: damage.add([finding]))

    def list_findings(self, destination: str = "near") -> tuple[DamageFinding, ...]:
        return read_damage(self.backups, destination).findings

    @property
    def has_findings(self) -> bool:
        return any(map(self.list_findings, self.stores))

    def count_repair_snapshots(self) -> int:
        return sum(run.by == SELF_REPAIR for run in self.backups.runs())


def get_snapshot_file(node: RepairingNode, destination: str = "near") -> Path:
    return node.root / destination / node.newest.name


def fail_with(error: Exception) -> Callable[..., None]:
    def fail(*_: object) -> None:
        raise error

    return fail


def record_reads(node: RepairingNode, patch: pytest.MonkeyPatch) -> list[str]:
    """Return a list that receives the name of every object that is downloaded from near."""
    names: list[str] = []
    for storage in (node.stores["near"], node.changes["near"]):

        def get(name: str, *rest: Any, original: Any = storage.get) -> None:
            names.append(name)
            original(name, *rest)

        patch.setattr(storage, "get", get)
    return names
