"""What the cluster remembers of a destination follows what is there."""

from __future__ import annotations

import resource
from dataclasses import replace
from pathlib import Path
from tempfile import gettempdir
from typing import Any, BinaryIO

import pytest
from shop_backups import NOW_MS, OURS, THEIRS, Shop, outline_of

from heroctl_core import limits
from heroctl_core.backup.destination_contents import (
    list_stored_archives,
    merge_listings,
    reconcile,
    remove_copy_from_record,
)
from heroctl_core.backup.object_metadata import build_archive_record
from heroctl_core.backup.storage.base import ObjectHead, ProgressCallback, no_progress
from heroctl_core.catalogue.backup_records import CopyState
from heroctl_core.errors import FileFault
from heroctl_core.snapshot.archive import outline
from tests.harness.memory_storage import MemoryStorage


@pytest.fixture
def shop(tmp_path: Path) -> Shop:
    return Shop(tmp_path)


@pytest.fixture
def far() -> MemoryStorage:
    return MemoryStorage("far")


def copies(shop: Shop) -> dict[str, CopyState]:
    """The states on record at `far`, by archive."""
    archives = shop.backups.archives()
    return {a.name: a.copies["far"].state for a in archives if "far" in a.copies}


def test_a_copy_that_is_gone_is_missing_until_it_is_back(shop: Shop, far: MemoryStorage) -> None:
    """Somebody deleted it behind our back. One that is still to be stored is not."""
    names = shop.fill(far, range(3))
    waiting = shop.remember(outline_of(9), local=CopyState.OK, far=CopyState.PENDING)
    far.delete(names[1])
    assert reconcile(shop.backups, far, OURS, NOW_MS).missing == (names[1],)
    assert copies(shop)[names[1]] is CopyState.MISSING
    assert copies(shop)[waiting.name] is CopyState.PENDING
    shop.put(far, outline_of(1))
    reconcile(shop.backups, far, OURS, NOW_MS)
    assert copies(shop)[names[1]] is CopyState.UNVERIFIED
    found = reconcile(shop.backups, far, OURS, NOW_MS)
    assert (found.missing, found.orphans) == ((), ())


def test_a_damaged_copy_is_listed_as_one_that_is_to_be_stored(
    shop: Shop, far: MemoryStorage
) -> None:
    """Its record says so, and an object of that name is there."""
    shop.put(far, outline_of(1))
    shop.put(far, outline_of(2))
    shop.remember(outline_of(1), far=CopyState.PENDING)
    listed = merge_listings(shop.backups.archives(), {"far": list_stored_archives(far)})
    assert [each.copies["far"] for each in listed] == [CopyState.PENDING, CopyState.UNVERIFIED]


def test_the_records_are_made_again_from_a_destination(shop: Shop, far: MemoryStorage) -> None:
    """They are in no snapshot, and after a restore nobody remembers a thing. Only what
    says that it is this cluster's comes back."""
    ours = {shop.put(far, outline_of(day)) for day in range(5)}
    shop.put(far, outline_of(1, THEIRS))
    reconcile(shop.backups, far, OURS, NOW_MS)
    assert copies(shop) == dict.fromkeys(ours, CopyState.UNVERIFIED)
    found = shop.backups.archives()[0]
    assert found.sha256 == build_archive_record(outline_of(0)).sha256


def test_records_are_bounded_however_many_objects_there_are(shop: Shop, far: MemoryStorage) -> None:
    """The newest are remembered, and there is room for those to come."""
    names = [shop.put(far, outline_of(day)) for day in range(limits.BACKUP_RECORDS)]
    reconcile(shop.backups, far, OURS, NOW_MS)
    known = [archive.name for archive in shop.backups.archives()]
    assert known == names[: limits.BACKUP_RECORDS // 2]


def test_an_object_that_was_cut_short_is_not_taken_for_a_backup(
    shop: Shop, far: MemoryStorage
) -> None:
    """Its metadata say how long it should be."""
    name = shop.put(far, outline_of(0))
    far.damage(name, b"half")
    reconcile(shop.backups, far, OURS, NOW_MS)
    assert shop.backups.archives() == []


class Vast(MemoryStorage):
    """Has objects that no disk can hold, as somebody may have put them there."""

    def head(self, name: str) -> ObjectHead:
        return replace(super().head(name), size_bytes=10**18)

    def get(self, name: str, sink: BinaryIO, progress: ProgressCallback = no_progress) -> None:
        pytest.fail("it is fetched, and fills the disk that the node lives on")


def test_an_object_that_may_fill_the_disk_is_not_looked_into(shop: Shop, tmp_path: Path) -> None:
    """It has no metadata, and a name like ours."""
    far, name = Vast("far"), build_archive_record(outline_of(0)).name
    (tmp_path / "vast").write_bytes(b"x")
    far.put(name, tmp_path / "vast", {})
    reconcile(shop.backups, far, OURS, NOW_MS)
    assert shop.backups.archives() == []


@pytest.mark.parametrize("lie", [{"revision": 10**20 - 1}, {"sha256": "ab" * 5000}])
def test_an_object_that_no_record_can_hold_is_not_ours(
    shop: Shop, far: MemoryStorage, lie: dict[str, Any]
) -> None:
    """Whoever may write to a bucket would end its retention, and the records of all that is there,
    with one object."""
    ours, other = shop.put(far, outline_of(1)), outline_of(0)
    if "revision" in lie:
        header = replace(other.manifest.header, **lie)
        other = replace(other, manifest=replace(other.manifest, header=header))
    else:
        other = replace(other, **lie)
    shop.put(far, other)
    reconcile(shop.backups, far, OURS, NOW_MS)
    assert copies(shop) == {ours: CopyState.UNVERIFIED}


def test_an_archive_that_got_another_key_is_not_missing(shop: Shop, far: MemoryStorage) -> None:
    """It has another digest and so another name, and was verified before; the copy elsewhere stays
    on record as it was. The run made this archive, too: retention goes on."""
    old = shop.remember(outline_of(1), local=CopyState.OK, far=CopyState.OK)
    shop.ran(old.name)
    [run] = shop.backups.runs()
    made = replace(old, run=run.name, accepts_older=True)
    shop.backups.change_archive(old.name, lambda _: made)
    new = shop.put(far, replace(outline_of(1), sha256="ab" * 32))
    reconcile(shop.backups, far, OURS, NOW_MS)
    assert copies(shop) == {new: CopyState.OK}
    assert shop.backups.runs()[0].archive == new
    assert {(a.run, a.accepts_older) for a in shop.backups.archives()} == {(run.name, True)}
    [kept] = [archive for archive in shop.backups.archives() if archive.name == old.name]
    assert list(kept.copies) == ["local@n1"]


def test_a_copy_whose_source_is_deleted_waits_no_more(shop: Shop) -> None:
    """Nobody could store it; the record goes with the last copy that is stored."""
    waiting = shop.remember(
        outline_of(40), local=CopyState.OK, near=CopyState.OK, far=CopyState.PENDING
    )
    left = remove_copy_from_record(waiting, "local@n1")
    assert left is not None
    assert set(left.copies) == {"near"}
    assert remove_copy_from_record(left, "near") is None


def test_a_copy_without_metadata_tells_by_itself_what_it_is(shop: Shop, far: MemoryStorage) -> None:
    """A folder or bucket that was copied with another tool is a destination again."""
    path = Path(__file__).parents[2] / "vectors" / "good-encrypted.tar.gz"
    archive = build_archive_record(outline(path))
    far.put(archive.name, path, {"mtime": "1797390000"})
    reconcile(shop.backups, far, archive.cluster_id, NOW_MS)
    [found] = shop.backups.archives()
    assert replace(found, copies={}) == archive


def test_a_full_disk_here_is_not_the_destinations(shop: Shop, far: MemoryStorage) -> None:
    """What has no metadata is fetched; the error names the folder that has no room for it."""
    path = Path(__file__).parents[2] / "vectors" / "good-encrypted.tar.gz"
    archive = build_archive_record(outline(path))
    far.put(archive.name, path, {})
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (100, before[1]))
    try:
        with pytest.raises(FileFault, match=f"^{gettempdir()}: file too large"):
            reconcile(shop.backups, far, archive.cluster_id, NOW_MS)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
