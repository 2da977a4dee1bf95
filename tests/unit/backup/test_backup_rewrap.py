"""Another key for all archives at a destination, whenever it was interrupted."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import pytest
from shop_backups import NOW_MS, OURS, Shop

from heroctl_core.backup.names import VERSION_SEPARATOR
from heroctl_core.backup.object_metadata import build_archive_record, build_metadata, read_metadata
from heroctl_core.backup.run import rewrap_object
from heroctl_core.backup.storage.base import BackupStorage, ListedObject
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.backup.stored_archives import StoredBackups
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import Damaged, StorageDenied, StorageUnavailable, WrongKey
from heroctl_core.snapshot.archive import Section, open_archive, outline, write_archive
from heroctl_core.snapshot.manifest import DIGESTS, SECTIONS, ManifestHeader
from tests.harness.memory_storage import MemoryStorage

if TYPE_CHECKING:
    from conftest import Killed

OLD, NEW = BackupKey(bytes(32), source="old.key"), BackupKey(bytes(range(32)), source="new.key")
HEADER = ManifestHeader("prod", "c" * 32, ((1, "ab"),), 1, 41, 57, 3, 10**12, 10**12, "node-1")


def stored(storage: BackupStorage, folder: Path, header: ManifestHeader = HEADER) -> str:
    """The name of an archive of the old key that is at the destination."""
    path = folder / "archive"
    sections = [Section(name, 1, []) for name in SECTIONS if name != DIGESTS]
    write_archive(path, sections, header, [OLD], folder, overwrite=True)
    found = outline(path)
    name = build_archive_record(found).name
    storage.put(name, path, build_metadata(found))
    return name


def names(storage: BackupStorage) -> list[str]:
    return [listed.name for listed in storage.list()]


def opened(storage: BackupStorage, name: str, key: BackupKey, folder: Path) -> None:
    """Nothing when the key opens all of the object."""
    path = folder / "fetched"
    with path.open("wb") as sink:
        storage.get(name, sink)
    with open_archive(path, [key]) as archive:
        archive.verify()


def test_it_is_stored_anew_and_says_so(tmp_path: Path) -> None:
    """Under the name that its digest gives, with metadata that fit; the old object is gone, and a
    second run finds nothing to do, nor to fetch."""
    storage = MemoryStorage()
    old = stored(storage, tmp_path)
    new = rewrap_object(storage, old, [NEW, OLD], [NEW])
    assert new is not None and names(storage) == [new] != [old]
    assert read_metadata(new, storage.head(new).metadata) is not None
    opened(storage, new, NEW, tmp_path)
    storage.failures["get"] = StorageUnavailable("nobody may fetch")
    assert rewrap_object(storage, new, [NEW], [NEW]) is None


@pytest.mark.parametrize(
    ("step", "error"),
    [("get", StorageUnavailable), ("put", StorageDenied), ("delete", StorageDenied)],
)
def test_the_next_run_goes_on(
    tmp_path: Path, step: str, error: Callable[[str], StorageDenied]
) -> None:
    """Wherever it ended there is an archive that opens, and the next run leaves exactly one: the
    same bytes as if nothing had happened."""
    storage = MemoryStorage()
    old = stored(storage, tmp_path)
    storage.failures[step] = error("for now")
    with pytest.raises((StorageDenied, StorageUnavailable), match="for now"):
        rewrap_object(storage, old, [NEW, OLD], [NEW.recipient])
    assert old in names(storage)
    storage.failures.clear()
    opened(storage, old, OLD, tmp_path)
    new = rewrap_object(storage, old, [NEW, OLD], [NEW.recipient])
    assert names(storage) == [new]


def test_the_old_one_stays_until_the_new_one_is_known_to_be_there(tmp_path: Path) -> None:
    """A gateway that forgets what stands beside an object: nobody would take it for an archive."""

    class Forgetful(MemoryStorage):
        def put(self, name: str, source: Path, *_: object) -> None:
            super().put(name, source, {})

    storage = MemoryStorage()
    old = stored(storage, tmp_path)
    storage.__class__ = Forgetful
    with pytest.raises(Damaged, match="the digest None, not"):
        rewrap_object(storage, old, [NEW, OLD], [NEW])
    assert old in names(storage)


def test_without_the_old_key_nothing_changes(tmp_path: Path) -> None:
    """The message names the object and both ids."""
    storage = MemoryStorage()
    old = stored(storage, tmp_path)
    with pytest.raises(WrongKey, match=f"^memory/{old} needs key {OLD.key_id}.*{NEW.key_id}"):
        rewrap_object(storage, old, [NEW], [NEW])
    assert names(storage) == [old]


def test_killed_anywhere(tmp_path: Path, killed: Killed) -> None:
    """Before each fsync, rename and unlink: an archive that opens is there, and the next run leaves
    exactly the new one."""
    count = 0
    while True:
        folder = tmp_path / str(count)
        folder.mkdir()
        storage = DirectoryStorage("disk", folder)
        old = stored(storage, tmp_path)
        was_killed = killed(partial(rewrap_object, storage, old, [NEW, OLD], [NEW]), count)
        for name in names(storage):
            opened(storage, name, OLD if name == old else NEW, tmp_path)
        if not was_killed:
            break
        for name in names(storage):
            rewrap_object(storage, name, [NEW, OLD], [NEW])
        (new,) = names(storage)
        assert new != old
        opened(storage, new, NEW, tmp_path)
        count += 1
    assert count > 10


class Versioned(MemoryStorage):
    """Keeps what is deleted."""

    def list(self, after: str = "") -> Iterator[ListedObject]:
        return (listed for listed in super().list(after) if VERSION_SEPARATOR not in listed.name)

    def list_versions(self) -> Iterator[ListedObject]:
        return (listed for listed in super().list() if VERSION_SEPARATOR in listed.name)

    def delete(self, name: str) -> None:
        if VERSION_SEPARATOR not in name:
            self._objects[f"{name}{VERSION_SEPARATOR}1"] = self._objects[name]
        super().delete(name)


@pytest.mark.parametrize("held", ["our key", "another key", "damage"])
def test_a_former_version_goes_once_the_new_one_was_opened(tmp_path: Path, held: str) -> None:
    """Anybody who may write there could have given an object the name that makes it needless: it
    may be all that is left of a backup."""
    shop, storage = Shop(tmp_path), Versioned("far")
    shop.fill(storage, range(2))
    header = replace(HEADER, cluster_id=OURS, created_ms=NOW_MS - 1000, revision=9_999)
    old = stored(storage, tmp_path, header)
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
