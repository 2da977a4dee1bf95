"""What only a folder as a destination does: mounts that are gone, copies, foreign files."""

from __future__ import annotations

import io
import os
import shutil
from pathlib import Path

import pytest

from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.errors import StorageDenied, StorageUnavailable


@pytest.fixture
def source(tmp_path: Path) -> Path:
    path = tmp_path / "source"
    path.write_bytes(b"archive")
    return path


def test_a_folder_that_is_gone_is_no_empty_destination(tmp_path: Path, source: Path) -> None:
    """While the disk is not mounted every call says so; nothing lands on the system's disk."""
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
        ) as told:
            call()
        assert told.value.hint == "mount its disk, or create the directory"
    assert not (tmp_path / "mnt").exists()


def test_a_copied_folder_is_a_destination_again(tmp_path: Path, source: Path) -> None:
    """Metadata comes along; a file that was copied alone still counts, and has none."""
    DirectoryStorage("near", tmp_path).put("a", source, {"sha256": "ab"})
    shutil.copytree(tmp_path, tmp_path.with_name("copy"))
    copy = DirectoryStorage("copy", tmp_path.with_name("copy"))
    assert dict(copy.head("a").metadata) == {"sha256": "ab"}
    assert dict(copy.head("source").metadata) == {}


def test_a_cut_off_write_leaves_no_object(tmp_path: Path, source: Path) -> None:
    """Neither what a killed writer left nor folders of others are listed."""
    (tmp_path / "a.partial").write_bytes(b"arch")
    (tmp_path / "photos").mkdir()
    (tmp_path / os.fsdecode(b"no-utf-8-\xff")).touch()
    storage = DirectoryStorage("near", tmp_path)
    storage.put("a", source, {})
    assert [listed.name for listed in storage.list()] == ["a", "source"]
    assert sorted(path.name for path in tmp_path.glob("*.partial")) == []


def test_who_may_not_write_is_denied(source: Path) -> None:
    """A folder that nobody can write to, not even root, is a matter of rights, not of retries."""
    with pytest.raises(StorageDenied, match="near: /proc/1"):
        DirectoryStorage("near", Path("/proc/1")).delete("status")


def test_changes_need_the_folder_of_the_destination(tmp_path: Path) -> None:
    """Only the folder below is made; while the disk is not mounted nothing lands elsewhere, and
    there is no empty listing."""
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
