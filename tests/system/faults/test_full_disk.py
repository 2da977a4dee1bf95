"""On a full or read-only disk, old content is preserved and errors say what to do."""

from __future__ import annotations

import errno
import itertools
import os
import subprocess
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest

from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.runs.run import rewrap_object
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.base.files.atomic import write_atomic
from heroctl_core.base.files.directory_locks import lock_dir
from heroctl_core.crypto.keys import BackupKey, generate_key_file
from heroctl_core.errors import (
    FileFault,
    LogFault,
    LogFull,
    NotApplied,
    OutcomeUnknown,
    ReadOnly,
    StorageDenied,
    StorageUnavailable,
)
from heroctl_core.node.control_plane import ControlPlane
from heroctl_core.node.offline.restore import open_restore, open_undo
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.datadir.stored_state import read_stored_state
from heroctl_core.raft.interface import Mode
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.recovery.applying.execution import PreparedRestore
from heroctl_core.recovery.facts import RestoreOptions
from heroctl_core.snapshot.archive import open_archive, outline, rewrap
from tests.harness.polling import wait

pytestmark = pytest.mark.system

KIB = 1024


def fill(disk: Path) -> Path:
    """Create a file that takes all remaining space, and return its path."""
    ballast = disk / "ballast"
    with ballast.open("wb", buffering=0) as file:
        try:
            while True:
                file.write(bytes(4 * KIB))
        except OSError as error:
            if error.errno != errno.ENOSPC:
                raise
    return ballast


def test_failed_atomic_write_keeps_old_file(small_disk: Path) -> None:
    target = small_disk / "snap.tar.gz"
    write_atomic(target, b"the old one")
    with pytest.raises(FileFault, match="no space left") as caught:
        write_atomic(target, bytes(1024 * KIB))
    assert "free some space" in str(caught.value.hint)
    assert target.read_bytes() == b"the old one"
    assert [path.name for path in small_disk.iterdir()] == [target.name]


def test_directory_lock_is_released_after_full_disk_error(small_disk: Path) -> None:
    ballast = fill(small_disk)
    for _ in range(2):
        with pytest.raises(FileFault, match="lock: no space left"):
            lock_dir(small_disk)
    ballast.unlink()
    lock_dir(small_disk).release()


def test_read_only_disk_is_named_in_hint(small_disk: Path) -> None:
    subprocess.run(["mount", "-o", "remount,ro", small_disk], check=True)
    with pytest.raises(FileFault) as caught:
        write_atomic(small_disk / "snap.tar.gz", b"x")
    assert "read-only" in str(caught.value.hint)


def test_read_only_backup_directory_names_the_units_setting(small_disk: Path) -> None:
    subprocess.run(["mount", "-o", "remount,ro", small_disk], check=True)
    with pytest.raises(StorageDenied) as caught:
        DirectoryStorage("disk", small_disk).put_bytes("object", b"x")
    assert f"ReadWritePaths=-{small_disk} " in str(caught.value.hint)


def test_full_log_keeps_synced_entries_and_recovers(small_disk: Path) -> None:
    log = RaftLog.create(small_disk / "log", segment_bytes=64 * KIB)
    ballast = fill(small_disk)
    index = 1
    with pytest.raises(LogFull, match="no space"):
        while True:
            index += 1
            log.append(bytes(4 * KIB), index, 1)
            log.sync()
    assert log.synced_index == index - 1 > 10
    with pytest.raises(LogFull):
        log.sync()
    ballast.unlink()
    log.sync()
    assert log.synced_index == index
    log.close()
    again = RaftLog.open(small_disk / "log", segment_bytes=64 * KIB)
    assert [entry[1] for entry in again.entries] == [*range(1, index + 1)]
    again.close()


def test_crash_on_full_disk_keeps_synced_entries(small_disk: Path) -> None:
    log = RaftLog.create(small_disk / "log", segment_bytes=64 * KIB)
    fill(small_disk)
    index = 1
    with pytest.raises(LogFull):
        while True:
            index += 1
            log.append(bytes(4 * KIB), index, 1)
            log.sync()
    log.close()
    again = RaftLog.open(small_disk / "log", segment_bytes=64 * KIB)
    assert again.last_index == index - 1
    again.close()


@pytest.fixture
def node_disk(tmp_path: Path) -> Iterator[Path]:
    """Mount a 64 MiB file system, enough for a node with two log segments."""
    point = tmp_path / "disk"
    point.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64m", "disk", point], check=True)
    yield point
    subprocess.run(["umount", "--lazy", point], check=True)


def test_node_on_full_disk_is_read_only_until_space_is_freed(node_disk: Path) -> None:
    acknowledged: list[str] = []
    with ControlPlane.open(data_dir=node_disk / "data") as plane:
        ballast = fill(node_disk)
        for number in itertools.count():
            try:
                plane.jobs.put(f"job-{number}", {"value": "x" * 150_000})
            except (OutcomeUnknown, NotApplied):
                break
            acknowledged.append(f"job-{number}")
        assert len(acknowledged) > 20
        wait(lambda: plane.status().mode is Mode.READ_ONLY)
        with pytest.raises(ReadOnly, match="no space") as caught:
            plane.jobs.put("more", {})
        assert "free up space" in str(caught.value.hint)
        assert any("no space" in warning for warning in plane.status().raft.warnings)
        assert plane.jobs.get("job-0", consistency="stale").spec["value"]
        ballast.unlink()
        wait(lambda: plane.status().is_ready)
        assert plane.fault is None
        plane.jobs.put("more", {})
        names = {job.name for job in plane.jobs.list()}
        assert names >= {*acknowledged, "more"}


def test_log_on_read_only_disk_is_refused(small_disk: Path) -> None:
    RaftLog.create(small_disk / "log", segment_bytes=64 * KIB).close()
    subprocess.run(["mount", "-o", "remount,ro", small_disk], check=True)
    with pytest.raises(LogFault):
        RaftLog.open(small_disk / "log", segment_bytes=64 * KIB)


@dataclass(frozen=True, slots=True)
class Stopped:
    """A stopped node on a small disk, with an archive that has its first job."""

    data_dir: Path
    archive: Path
    keys: list[BackupKey]

    def restore(self) -> None:
        self._execute(partial(open_restore, self.archive))

    def undo(self) -> None:
        self._execute(open_undo)

    def _execute(self, opened: Callable[..., AbstractContextManager[PreparedRestore]]) -> None:
        local = LocalSettings(self.data_dir, self.keys[:1])
        with opened(local, RestoreOptions(), probe=lambda _: []) as restore:
            restore.execute()

    def jobs(self) -> list[str]:
        with closing(DataDirectory.open_existing(self.data_dir)) as directory:
            assert directory.header is not None
            stored = read_stored_state(
                directory.generation_directory, directory.header, include_uncommitted=True
            )
            return [name for name, _ in stored.machine.view().items("jobs")]


def test_full_destination_is_reported_and_keeps_no_partial_file(
    small_disk: Path, tmp_path: Path
) -> None:
    source = tmp_path / "source"
    source.write_bytes(bytes(1024 * KIB))
    storage = DirectoryStorage("usb", small_disk)
    with pytest.raises(StorageUnavailable, match=r"^usb: the destination is full: .*/a") as output:
        storage.put("a", source, {})
    assert "heroctl snapshot prune" in (output.value.hint or "")
    assert list(storage.list()) == []


@pytest.fixture
def stopped(node_disk: Path) -> Stopped:
    keys = [generate_key_file(node_disk / name) for name in ("key", "new")]
    archive = node_disk / "snap.tar.gz"
    with ControlPlane.open(data_dir=node_disk / "data", key_file=node_disk / "key") as plane:
        plane.jobs.put("first", {"value": os.urandom(50_000).hex()})
        plane.snapshot.save(archive)
        plane.jobs.put("second", {})
    return Stopped(node_disk / "data", archive, keys)


def free_space(ballast: Path, room: int) -> None:
    os.truncate(ballast, max(0, ballast.stat().st_size - room))


def retry_with_more_space(
    disk: Path, action: Callable[[], object], unchanged: Callable[[], None]
) -> None:
    """Retry `action` with more and more space, checking that failures change nothing."""
    ballast = fill(disk)
    refused = 0
    for room in (0, 64 * KIB, 256 * KIB, 1024 * KIB, 32 * 1024 * KIB):
        free_space(ballast, room)
        try:
            action()
            break
        except (FileFault, LogFull, StorageUnavailable) as error:
            assert "no space" in error.message and error.hint
        refused += 1
        assert not list(disk.glob("data/spool/*"))
        free_space(ballast, 16 * KIB)  # Locking the directory writes the holder's name.
        unchanged()
    assert 0 < refused < 5
    ballast.unlink()


def test_restore_and_undo_are_atomic_on_full_disk(stopped: Stopped) -> None:
    disk = stopped.archive.parent

    def shows(*names: str) -> Callable[[], None]:
        def check() -> None:
            assert stopped.jobs() == [*names]

        return check

    retry_with_more_space(disk, stopped.restore, shows("first", "second"))
    shows("first")()
    retry_with_more_space(disk, stopped.undo, shows("first"))
    shows("first", "second")()


def is_intact(path: Path, key: BackupKey) -> bool:
    """Check that the archive verifies and that only `key` opens it."""
    with open_archive(path, [key]) as archive:
        archive.verify()
        return archive.outline.key_ids == (key.key_id,)


def test_rewrap_on_full_disk_keeps_old_archive(stopped: Stopped) -> None:
    (old, new) = stopped.keys
    path = stopped.archive

    def unchanged() -> None:
        assert is_intact(path, old)

    retry_with_more_space(path.parent, lambda: rewrap(path, [new, old], [new]), unchanged)
    assert is_intact(path, new)


def test_rewrap_at_full_destination_keeps_one_archive(stopped: Stopped) -> None:
    (old, new) = stopped.keys
    directory = stopped.archive.parent / "copies"
    directory.mkdir()
    storage = DirectoryStorage("copies", directory)
    found = outline(stopped.archive)
    name = build_archive_record(found).name
    storage.put(name, stopped.archive, build_metadata(found))

    def is_there(key: BackupKey) -> bool:
        (listed,) = storage.list()
        return is_intact(directory / listed.name, key)

    def unchanged() -> None:
        assert is_there(old)

    retry_with_more_space(
        directory.parent, lambda: rewrap_object(storage, name, [new, old], [new]), unchanged
    )
    assert is_there(new)
