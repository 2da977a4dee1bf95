"""Save archives of a small cluster's rows."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any

from heroctl_core.crypto.keys import BackupKey
from heroctl_core.snapshot.archive import SavedArchive, Section, write_archive
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.tables import Table


@dataclass(frozen=True, slots=True)
class Workshop:
    """A directory with a spool and a key, and rows to save."""

    folder: Path
    key: BackupKey
    tables: dict[str, Table]

    @property
    def spool(self) -> Path:
        return self.folder / "spool"

    @property
    def target(self) -> Path:
        return self.folder / "snap.tar.gz"

    def sections(self) -> list[Section]:
        """Return the sections to save, built from table views."""
        views = [(name, table.view()) for name, table in self.tables.items()]
        return [Section(name, 1, v.items(), v.count, v.fingerprint) for name, v in views]

    def rows(self, kind: str) -> list[tuple[str, bytes]]:
        return list(self.tables[kind].view().items())

    def left_behind(self) -> list[str]:
        """Return the names of all files in the directory and spool, except the key."""
        found = [path for path in self.folder.rglob("*") if path.is_file()]
        return sorted(path.name for path in found if path.name != "backup.key")

    def save(self, target: Any = None, **options: Any) -> SavedArchive:
        """Save an archive with the workshop's key, unless `options` override it."""
        settings = {"sections": self.sections(), "header": make_manifest_header(), **options}
        settings.setdefault("wrappers", [self.key])
        return write_archive(target or self.target, spool_dir=self.spool, **settings)


def make_manifest_header(**changes: Any) -> ManifestHeader:
    """Return a manifest header with `changes` applied."""
    fields: dict[str, Any] = {
        "cluster_name": "prod",
        "cluster_id": "c" * 32,
        "lineage": ((1, "ab"),),
        "epoch": 1,
        "revision": 41,
        "raft_index": 57,
        "raft_term": 3,
        "created_ms": 1_777_172_400_999,
        "time_ms": 1_777_172_398_766,
        "node": "node-1",
    }
    return ManifestHeader(**(fields | changes))
