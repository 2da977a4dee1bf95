"""Fixtures with a small cluster's rows and a way to save them."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.base.codec import pack
from heroctl_core.crypto.keys import BackupKey, generate_key_file
from heroctl_core.snapshot.archive import SavedArchive, Section, write_archive
from heroctl_core.snapshot.manifest import ManifestHeader
from heroctl_core.state.tables import Table

KINDS = ("keyring", "jobs", "secrets", "acl", "ingress", "nodes", "metrics")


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
        settings = {"sections": self.sections(), "header": header(), **options}
        settings.setdefault("wrappers", [self.key])
        return write_archive(target or self.target, spool_dir=self.spool, **settings)


def header(**changes: Any) -> ManifestHeader:
    """Return a manifest header with `changes` applied."""
    fields = {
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


@pytest.fixture
def make_header() -> Callable[..., ManifestHeader]:
    """Return the header factory."""
    return header


@pytest.fixture
def workshop(tmp_path: Path) -> Workshop:
    """Provide 200 jobs, no nodes, and one row of every other kind."""
    tables = {kind: Table(kind) for kind in KINDS}
    for i in range(200):
        tables["jobs"].put(f"job-{i}", pack({"spec": {"image": f"shop/web:{i}"}}))
    for kind in ("keyring", "secrets", "acl", "ingress", "metrics"):
        tables[kind].put(f"{kind}/one", pack({"value": kind}))
    (tmp_path / "spool").mkdir()
    return Workshop(tmp_path, generate_key_file(tmp_path / "backup.key"), tables)
