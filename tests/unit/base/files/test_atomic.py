"""Atomic file writes, and reading of private files."""

from __future__ import annotations

import errno
import os
import resource
import stat
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from itertools import pairwise
from pathlib import Path

import pytest

from heroctl_core.base import portable
from heroctl_core.base.files.atomic import (
    UNSYNCED_BYTES_MAX,
    AtomicFile,
    create_directory,
    fsync_dir,
    write_atomic,
)
from heroctl_core.base.files.os_errors import wrap_os_errors
from heroctl_core.base.files.ownership import chown_to_match_owner
from heroctl_core.base.files.private_files import read_private_file
from heroctl_core.base.files.safety_copies import select_expired_safety_copies
from heroctl_core.errors import Busy, FileFault, UsageError


@contextmanager
def file_size_limit(size_bytes: int) -> Iterator[None]:
    """Limit the file size, which causes real write errors without root."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size_bytes, before[1]))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)


def names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def test_file_gets_its_content_and_mode_regardless_of_umask(tmp_path: Path) -> None:
    before = os.umask(0o777)
    try:
        write_atomic(tmp_path / "a", b"one")
        write_atomic(tmp_path / "b", b"two", mode=0o644)
    finally:
        os.umask(before)
    assert (tmp_path / "a").read_bytes() == b"one"
    assert stat.S_IMODE((tmp_path / "a").stat().st_mode) == 0o600
    assert stat.S_IMODE((tmp_path / "b").stat().st_mode) == 0o644
    assert names(tmp_path) == ["a", "b"]


def test_large_file_is_synced_incrementally(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced = [0]
    fdatasync = os.fdatasync

    def sync(fd: int) -> None:
        fdatasync(fd)
        synced.append(os.fstat(fd).st_size)

    monkeypatch.setattr(os, "fdatasync", sync)
    with AtomicFile(tmp_path / "long") as file:
        for _ in range(50):
            file.write(bytes(100_000))
    steps = [after - before for before, after in pairwise([*synced, 5_000_000])]
    assert max(steps) < UNSYNCED_BYTES_MAX + 100_000


def test_old_content_is_visible_until_the_block_ends(tmp_path: Path) -> None:
    path = tmp_path / "a"
    write_atomic(path, b"old")
    with AtomicFile(path) as file:
        file.write(b"new")
        assert path.read_bytes() == b"old"
    assert path.read_bytes() == b"new"


def test_exception_keeps_the_old_file_and_removes_the_partial(tmp_path: Path) -> None:
    path = tmp_path / "a"
    write_atomic(path, b"old")
    with pytest.raises(RuntimeError), AtomicFile(path) as file:
        file.write(b"new")
        raise RuntimeError
    assert path.read_bytes() == b"old"
    assert names(tmp_path) == ["a"]


def test_write_error_keeps_the_old_file_and_removes_the_partial(tmp_path: Path) -> None:
    path = tmp_path / "a"
    write_atomic(path, b"old")
    with file_size_limit(1000), pytest.raises(FileFault, match=str(path)):
        write_atomic(path, bytes(2000))
    assert path.read_bytes() == b"old"
    assert names(tmp_path) == ["a"]


def test_existing_file_is_rejected_without_overwrite(tmp_path: Path) -> None:
    path = tmp_path / "a"
    write_atomic(path, b"old", overwrite=False)
    with pytest.raises(UsageError, match="already exists") as caught:
        write_atomic(path, b"new", overwrite=False)
    assert "--overwrite" in str(caught.value.hint)
    assert path.read_bytes() == b"old"


def test_concurrently_created_file_is_not_overwritten(tmp_path: Path) -> None:
    path = tmp_path / "a"
    with pytest.raises(UsageError), AtomicFile(path, overwrite=False) as file:
        file.write(b"ours")
        path.write_bytes(b"theirs")
    assert path.read_bytes() == b"theirs"
    assert names(tmp_path) == ["a"]


def test_stale_partial_file_is_replaced(tmp_path: Path) -> None:
    (tmp_path / "a.partial").write_bytes(b"half a file")
    write_atomic(tmp_path / "a", b"whole")
    assert (tmp_path / "a").read_bytes() == b"whole"
    assert names(tmp_path) == ["a"]


def test_second_concurrent_writer_gets_busy(tmp_path: Path) -> None:
    path = tmp_path / "a"
    with AtomicFile(path) as file:
        file.write(b"first")
        with pytest.raises(Busy, match="a"), AtomicFile(path):
            pytest.fail("both write")
    assert path.read_bytes() == b"first"


def test_swapped_partial_file_is_neither_published_nor_deleted(tmp_path: Path) -> None:
    path = tmp_path / "a"
    path.write_bytes(b"old")
    with pytest.raises(Busy), AtomicFile(path) as file:
        file.write(b"ours")
        file.partial.unlink()
        file.partial.write_bytes(b"theirs")
    assert path.read_bytes() == b"old"
    assert (tmp_path / "a.partial").read_bytes() == b"theirs"


def test_symlinks_at_the_target_and_partial_are_not_followed(tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.write_bytes(b"precious")
    (tmp_path / "a.partial").symlink_to(victim)
    (tmp_path / "a").symlink_to(victim)
    write_atomic(tmp_path / "a", b"ours")
    assert victim.read_bytes() == b"precious"
    assert not (tmp_path / "a").is_symlink()
    assert (tmp_path / "a").read_bytes() == b"ours"


@pytest.mark.parametrize("name", ["missing/a", "file/a"])
def test_missing_directory_error_names_the_path(tmp_path: Path, name: str) -> None:
    (tmp_path / "file").write_bytes(b"")
    with pytest.raises(FileFault, match=name):
        write_atomic(tmp_path / name, b"")


def test_directory_is_not_replaced_by_a_file(tmp_path: Path) -> None:
    with pytest.raises(UsageError, match="is a directory"):
        write_atomic(tmp_path, b"")


@pytest.mark.parametrize("path", ["", ".", "/", "~/snap.tar.gz"])
def test_path_without_a_file_name_is_rejected(path: str) -> None:
    """An empty variable in a script must produce an error message, not a traceback."""
    with pytest.raises(UsageError, match="is not a file name"):
        write_atomic(path, b"")


@pytest.mark.parametrize("overwrite", [True, False])
def test_special_file_is_not_replaced(tmp_path: Path, *, overwrite: bool) -> None:
    """Running `--overwrite /dev/null` as root must not destroy the device."""
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "link").symlink_to("pipe")
    for name in ("pipe", "link"):
        with pytest.raises(UsageError, match=f"{name} is not a regular file"):
            write_atomic(tmp_path / name, b"x", overwrite=overwrite)
    assert names(tmp_path) == ["link", "pipe"]
    assert (tmp_path / "pipe").is_fifo()
    assert (tmp_path / "link").is_symlink()


def test_private_file_is_read(tmp_path: Path) -> None:
    path = tmp_path / "key"
    write_atomic(path, b"x" * 10)
    assert read_private_file(path, max_bytes=10) == b"x" * 10
    path.chmod(0o400)
    assert read_private_file(path, max_bytes=10) == b"x" * 10


@pytest.mark.parametrize("mode", [0o640, 0o604, 0o620, 0o602, 0o660, 0o644])
def test_file_accessible_to_others_is_rejected(tmp_path: Path, mode: int) -> None:
    path = tmp_path / "key"
    write_atomic(path, b"x", mode=mode)
    with pytest.raises(FileFault, match=f"{mode:04o}") as caught:
        read_private_file(path, max_bytes=10)
    assert caught.value.hint == f"chmod 600 {path}"
    assert read_private_file(path, max_bytes=10, any_mode=True) == b"x"


def test_hint_for_another_users_file_starts_with_its_owner(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write_atomic(path := tmp_path / "key", b"x", mode=0o660)
    owner = path.stat().st_uid
    monkeypatch.setattr(os, "geteuid", lambda: owner + 1)
    with pytest.raises(FileFault) as caught:
        read_private_file(path, max_bytes=10)
    assert str(caught.value.hint).startswith(f"it belongs to user {owner}:")


def test_oversized_private_file_is_rejected(tmp_path: Path) -> None:
    write_atomic(tmp_path / "key", b"x" * 11)
    with pytest.raises(FileFault, match="more than 10 bytes"):
        read_private_file(tmp_path / "key", max_bytes=10)


def test_read_private_rejects_pipes_directories_and_missing_files(tmp_path: Path) -> None:
    os.mkfifo(tmp_path / "pipe", 0o600)
    with pytest.raises(FileFault, match="not a regular file"):
        read_private_file(tmp_path / "pipe", max_bytes=10)
    with pytest.raises(FileFault):
        read_private_file(tmp_path, max_bytes=10)
    with pytest.raises(FileFault, match="no such file"):
        read_private_file(tmp_path / "missing", max_bytes=10)


def test_full_disk_error_has_a_hint_and_its_cause(tmp_path: Path) -> None:
    with (
        pytest.raises(FileFault, match=r"disk\.tar\.gz: no space left") as caught,
        wrap_os_errors("disk.tar.gz"),
    ):
        raise OSError(28, "No space left on device")
    assert "free some space" in str(caught.value.hint)
    assert isinstance(caught.value.__cause__, OSError)


def test_fsync_of_a_missing_directory_raises(tmp_path: Path) -> None:
    with pytest.raises(FileFault, match="missing"):
        fsync_dir(tmp_path / "missing")


def test_chown_like_works_as_root_and_skips_links(tmp_path: Path) -> None:
    like = tmp_path / "like"
    outside = tmp_path / "outside"
    created = tmp_path / "made"
    for directory in (like, outside, created, created / "deep"):
        directory.mkdir()
    write_atomic(created / "deep" / "file", b"")
    write_atomic(outside / "file", b"")
    (created / "link").symlink_to(outside / "file")
    os.link(outside / "file", created / "second-name")
    is_root = os.geteuid() == 0
    if is_root:
        os.chown(like, 1234, 1235)
    chown_to_match_owner(created, like)
    expected = (1234, 1235) if is_root else (os.geteuid(), os.getegid())
    for path in (created, created / "deep", created / "deep" / "file"):
        assert (path.stat().st_uid, path.stat().st_gid) == expected
    assert (outside / "file").stat().st_uid == os.geteuid()


def test_another_worker_may_create_the_directory_first(tmp_path, monkeypatch):
    mkdir = Path.mkdir

    def lose_the_race(path, **options):
        mkdir(path, mode=0o700)
        mkdir(path, **options)

    monkeypatch.setattr(Path, "mkdir", lose_the_race)
    create_directory(tmp_path / "state")
    assert (tmp_path / "state").is_dir()


@pytest.mark.parametrize("code", [errno.EACCES, errno.EINVAL, errno.EIO])
def test_only_a_disk_error_of_a_parent_prevents_a_directory(tmp_path, monkeypatch, code):
    synced = []

    def sync_directory(path):
        if path != tmp_path / "service":
            raise OSError(code, os.strerror(code))
        synced.append(path)

    monkeypatch.setattr(portable, "sync_directory", sync_directory)
    with pytest.raises(FileFault) if code == errno.EIO else nullcontext():
        create_directory(tmp_path / "service" / "state")
    assert synced == [tmp_path / "service"]


@pytest.mark.parametrize(
    ("ages_days", "expired_days"), [((1, 2, 3, 6, 8), [8]), ((8, 9, 10, 11), [11])]
)
def test_safety_copies_expire_after_a_week_except_for_three(tmp_path, ages_days, expired_days):
    for days in ages_days:
        (path := tmp_path / str(days)).touch()
        os.utime(path, (0, time.time() - days * 86_400))
    expired = select_expired_safety_copies(tmp_path.iterdir())
    assert [int(path.name) for path in expired] == expired_days
