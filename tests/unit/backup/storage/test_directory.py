"""Tests for directories as backup destinations."""

from __future__ import annotations

import errno
import io
import os
import shutil
from pathlib import Path
from unittest.mock import patch

import pytest

from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.errors import StorageDenied, StorageUnavailable


@pytest.fixture
def source(tmp_path: Path) -> Path:
    path = tmp_path / "source"
    path.write_bytes(b"archive")
    return path


def test_missing_directory_is_unavailable_rather_than_empty(tmp_path: Path, source: Path) -> None:
    storage = DirectoryStorage("usb", tmp_path / "mnt" / "backups")
    for call in (
        lambda: storage.put("a", source, {}),
        lambda: storage.get("a", io.BytesIO()),
        lambda: storage.head("a"),
        lambda: list(storage.list()),
        lambda: storage.delete("a"),
    ):
        with pytest.raises(
            StorageUnavailable, match=r"usb: directory .*backups does not exist"
        ) as caught:
            call()
        assert caught.value.hint == (
            "mount its disk, or correct the path; create the directory only if it never had "
            "backups, because an empty node that finds none can start a new, empty cluster"
        )
    assert not (tmp_path / "mnt").exists()


def test_directory_that_disappears_during_a_listing_is_unavailable(
    tmp_path: Path, source: Path
) -> None:
    (directory := tmp_path / "backups").mkdir()
    storage = DirectoryStorage("usb", directory)
    for name in "ab":
        storage.put(name, source, {})
    listing = storage.list()
    assert next(listing).name == "a"
    directory.rename(tmp_path / "moved")
    with pytest.raises(StorageUnavailable, match="backups does not exist"):
        next(listing)


def test_disk_that_fails_during_a_listing_is_unavailable(tmp_path: Path, source: Path) -> None:
    (directory := tmp_path / "backups").mkdir()
    storage = DirectoryStorage("usb", directory)
    for name in "ab":
        storage.put(name, source, {})
    listing = storage.list()
    assert next(listing).name == "a"
    with (
        patch("os.stat", side_effect=OSError(errno.EIO, "Input/output error")),
        pytest.raises(StorageUnavailable, match="Input/output error"),
    ):
        next(listing)


@pytest.mark.parametrize("is_same_disk", [True, False])
def test_file_is_moved_in_or_else_copied(
    tmp_path: Path, source: Path, monkeypatch: pytest.MonkeyPatch, is_same_disk: bool
) -> None:
    rename = Path.replace

    def rename_within_disk(path: Path, target: Path) -> Path:
        if path == source and not is_same_disk:
            raise OSError(errno.EXDEV, "Invalid cross-device link")
        return rename(path, target)

    monkeypatch.setattr(Path, "replace", rename_within_disk)
    inode = source.stat().st_ino
    storage = DirectoryStorage("near", tmp_path)
    storage.move_in("a", source, {"sha256": "ab"})
    assert (tmp_path / "a").read_bytes() == b"archive"
    assert dict(storage.head("a").metadata) == {"sha256": "ab"}
    assert ((tmp_path / "a").stat().st_ino == inode) == is_same_disk


def test_copied_directory_keeps_its_metadata(tmp_path: Path, source: Path) -> None:
    DirectoryStorage("near", tmp_path).put("a", source, {"sha256": "ab"})
    shutil.copytree(tmp_path, tmp_path.with_name("copy"))
    copy = DirectoryStorage("copy", tmp_path.with_name("copy"))
    assert dict(copy.head("a").metadata) == {"sha256": "ab"}
    assert dict(copy.head("source").metadata) == {}


def test_partial_and_foreign_entries_are_not_listed(tmp_path: Path, source: Path) -> None:
    (tmp_path / "a.partial").write_bytes(b"arch")
    (tmp_path / "photos").mkdir()
    (tmp_path / os.fsdecode(b"no-utf-8-\xff")).touch()
    storage = DirectoryStorage("near", tmp_path)
    storage.put("a", source, {})
    assert [listed.name for listed in storage.list()] == ["a", "source"]
    assert sorted(path.name for path in tmp_path.glob("*.partial")) == []


def test_unwritable_directory_is_denied(source: Path) -> None:
    with pytest.raises(StorageDenied, match="near: /proc/1"):
        DirectoryStorage("near", Path("/proc/1")).delete("status")


def test_segment_directory_needs_the_destination_directory(tmp_path: Path) -> None:
    disk = tmp_path / "backups"
    storage = DirectoryStorage("usb", disk, "changes/")
    for call in (lambda: storage.put_bytes("a", b"1"), lambda: list(storage.list())):
        with pytest.raises(StorageUnavailable, match=r"usb: directory .*/backups does not exist\n"):
            call()
    assert not disk.exists()
    disk.mkdir()
    assert list(storage.list()) == []
    storage.put_bytes("a", b"1")
    shutil.rmtree(disk)
    disk.mkdir()  # another disk
    storage.put_bytes("b", b"2")
    assert (disk / "changes" / "b").read_bytes() == b"2"
    assert (disk / "changes").stat().st_mode & 0o777 == 0o700


@pytest.mark.parametrize("target", ["b", "a/below", "missing"])
def test_broken_link_does_not_hide_the_objects(tmp_path: Path, target: str) -> None:
    storage = DirectoryStorage("usb", tmp_path)
    storage.put_bytes("a", b"first")
    storage.put_bytes("c", b"last")
    (tmp_path / "b").symlink_to(target)
    assert [each.name for each in storage.list()] == ["a", "c"]


@pytest.mark.parametrize(("name", "cause"), [("s3://b/p", "one slash"), ("far\n", "line break")])
def test_mistake_in_a_missing_path_is_named(tmp_path: Path, name: str, cause: str) -> None:
    storage = DirectoryStorage("far", tmp_path / name)
    with pytest.raises(StorageUnavailable, match=cause) as caught:
        list(storage.list())
    assert "create the directory" not in str(caught.value.hint)
    (tmp_path / name).mkdir(parents=True)
    assert not list(storage.list())
