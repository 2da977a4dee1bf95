"""Tests for rewrapping archives at a destination, including interruptions."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from heroctl_core.backup.naming.names import VERSION_SEPARATOR
from heroctl_core.backup.naming.object_metadata import (
    build_archive_record,
    build_metadata,
    read_metadata,
)
from heroctl_core.backup.runs.run import rewrap_object
from heroctl_core.backup.storage.base import BackupStorage, ListedObject
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.backup.stored_archives import StoredBackups
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import Damaged, StorageDenied, StorageUnavailable, WrongKey
from heroctl_core.snapshot.archive import Section, open_archive, outline, write_archive
from heroctl_core.snapshot.manifest import DIGESTS, SECTIONS, ManifestHeader
from tests.harness.backups.shop_backups import NOW_MS, OURS, Shop
from tests.harness.in_memory.memory_storage import MemoryStorage
from tests.harness.injectors.crashes import Killed

OLD = BackupKey(bytes(32), source="old.key")
NEW = BackupKey(bytes(range(32)), source="new.key")
HEADER = ManifestHeader("prod", "c" * 32, ((1, "ab"),), 1, 41, 57, 3, 10**12, 10**12, "node-1")


def store_old_archive(storage: BackupStorage, folder: Path, header: ManifestHeader = HEADER) -> str:
    """Store an archive for the old key and return its name."""
    path = folder / "archive"
    sections = [Section(name, 1, []) for name in SECTIONS if name != DIGESTS]
    write_archive(path, sections, header, [OLD], folder, overwrite=True)
    found = outline(path)
    name = build_archive_record(found).name
    storage.put(name, path, build_metadata(found))
    return name


def names(storage: BackupStorage) -> list[str]:
    return [listed.name for listed in storage.list()]


def assert_opens(storage: BackupStorage, name: str, key: BackupKey, folder: Path) -> None:
    """Download the object and verify it with `key`."""
    path = folder / "fetched"
    with path.open("wb") as sink:
        storage.get(name, sink)
    with open_archive(path, [key]) as archive:
        archive.verify()


def test_rewrap_stores_under_a_new_name_and_is_idempotent(tmp_path: Path) -> None:
    storage = MemoryStorage()
    old = store_old_archive(storage, tmp_path)
    new = rewrap_object(storage, old, [NEW, OLD], [NEW])
    assert new is not None and names(storage) == [new] != [old]
    assert read_metadata(new, storage.head(new).metadata) is not None
    assert_opens(storage, new, NEW, tmp_path)
    storage.failures["get"] = StorageUnavailable("nobody may fetch")
    assert rewrap_object(storage, new, [NEW], [NEW]) is None


@pytest.mark.parametrize(
    ("step", "error"),
    [("get", StorageUnavailable), ("put", StorageDenied), ("delete", StorageDenied)],
)
def test_interrupted_rewrap_is_completed_by_the_next_run(
    tmp_path: Path, step: str, error: Callable[[str], StorageDenied]
) -> None:
    storage = MemoryStorage()
    old = store_old_archive(storage, tmp_path)
    storage.failures[step] = error("for now")
    with pytest.raises((StorageDenied, StorageUnavailable), match="for now"):
        rewrap_object(storage, old, [NEW, OLD], [NEW.recipient])
    assert old in names(storage)
    storage.failures.clear()
    assert_opens(storage, old, OLD, tmp_path)
    new = rewrap_object(storage, old, [NEW, OLD], [NEW.recipient])
    assert names(storage) == [new]


def test_old_object_is_kept_until_the_new_one_is_confirmed(tmp_path: Path) -> None:

    class Forgetful(MemoryStorage):
        def put(self, name: str, source: Path, *_: object) -> None:
            super().put(name, source, {})

    storage = MemoryStorage()
    old = store_old_archive(storage, tmp_path)
    storage.__class__ = Forgetful
    with pytest.raises(Damaged, match="the digest None, not"):
        rewrap_object(storage, old, [NEW, OLD], [NEW])
    assert old in names(storage)


def test_missing_old_key_changes_nothing(tmp_path: Path) -> None:
    storage = MemoryStorage()
    old = store_old_archive(storage, tmp_path)
    with pytest.raises(WrongKey, match=f"^memory/{old} needs key {OLD.key_id}.*{NEW.key_id}"):
        rewrap_object(storage, old, [NEW], [NEW])
    assert names(storage) == [old]


def test_kill_at_any_point_leaves_a_readable_archive(tmp_path: Path, killed: Killed) -> None:
    count = 0
    while True:
        folder = tmp_path / str(count)
        folder.mkdir()
        storage = DirectoryStorage("disk", folder)
        old = store_old_archive(storage, tmp_path)
        was_killed = killed(partial(rewrap_object, storage, old, [NEW, OLD], [NEW]), count)
        for name in names(storage):
            assert_opens(storage, name, OLD if name == old else NEW, tmp_path)
        if not was_killed:
            break
        for name in names(storage):
            rewrap_object(storage, name, [NEW, OLD], [NEW])
        (new,) = names(storage)
        assert new != old
        assert_opens(storage, new, NEW, tmp_path)
        count += 1
    assert count > 10


class Versioned(MemoryStorage):
    """A storage that keeps deleted objects as noncurrent versions."""

    def list(self, after: str = "") -> Iterator[ListedObject]:
        return (listed for listed in super().list(after) if VERSION_SEPARATOR not in listed.name)

    def list_versions(self) -> Iterator[ListedObject]:
        return (listed for listed in super().list() if VERSION_SEPARATOR in listed.name)

    def delete(self, name: str) -> None:
        if VERSION_SEPARATOR not in name:
            self._objects[f"{name}{VERSION_SEPARATOR}1"] = self._objects[name]
        super().delete(name)


@pytest.mark.parametrize("held", ["our key", "another key", "damage"])
def test_old_version_is_deleted_only_after_verifying_the_new_one(tmp_path: Path, held: str) -> None:
    """Any writer could forge the new name, and the old version may be the only backup left."""
    shop = Shop(tmp_path)
    storage = Versioned("far")
    shop.fill(storage, range(2))
    header = replace(
        HEADER, cluster_name="shop", cluster_id=OURS, created_ms=NOW_MS - 1000, revision=9_999
    )
    old = store_old_archive(storage, tmp_path, header)
    new = rewrap_object(storage, old, [OLD], [NEW])
    assert new is not None
    if held == "damage":
        storage.damage(new, bytes(1000))
    keys = [OLD] if held == "another key" else [NEW]
    retention = shop.retention(storage, keys=keys)
    [version] = retention.plan_versions().deletes
    assert [each["instead"] for each in retention.plan_versions().to_json()["archives"]] == [new]
    done = StoredBackups(shop.replicator, shop.backups, [retention], {}).prune("far", [version])
    assert done.names == ((version,) if held == "our key" else ())
    assert [listed.name for listed in storage.list_versions()] == ([] if done.names else [version])
    assert all(f"{new}, which should hold the same state" in why for why in done.skipped.values())
