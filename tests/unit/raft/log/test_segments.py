"""Tests for the creation, preallocation and deletion of log segments."""

from __future__ import annotations

import shutil
import tracemalloc
from pathlib import Path

import pytest

from heroctl_core.errors import Damaged
from heroctl_core.raft.log.disk import Disk
from heroctl_core.raft.log.entry_log import ZEROS_AHEAD, RaftLog
from heroctl_core.raft.log.records import DumpRef

SEGMENT = 8192


def dump_at(log: RaftLog, index: int) -> DumpRef:
    return DumpRef(index, log.term_at(index), "0" * 64, f"dump-{index}")


def one_segment_each(folder: Path, count: int) -> RaftLog:
    """Create a log in which every entry has its own segment."""
    log = RaftLog.create(folder, segment_bytes=SEGMENT)
    for index in range(2, count + 2):
        log.append(bytes(6000), index, 1)
        log.sync()
    assert len(list(folder.iterdir())) == count
    return log


def reopened(folder: Path) -> RaftLog:
    log = RaftLog.open(folder, segment_bytes=SEGMENT)
    log.close()
    return log


def numbers(folder: Path) -> list[int]:
    return sorted(int(path.name.split(".")[0]) for path in folder.iterdir())


@pytest.mark.parametrize("keep_from", range(1, 8))
def test_compaction_keeps_exactly_the_needed_segments(tmp_path: Path, keep_from: int) -> None:
    folder = tmp_path / "log"
    log = one_segment_each(folder, 7)
    assert log.last_index == 8
    log.compact(dump_at(log, 8), keep_from)
    log.close()
    again = reopened(folder)
    assert again.load(again.entries) == log.entries
    assert numbers(folder) == list(range(keep_from, 8))


def test_each_sync_deletes_at_most_one_segment(tmp_path: Path) -> None:
    folder = tmp_path / "log"
    log = one_segment_each(folder, 7)
    log.compact(dump_at(log, 8), 8)
    log._disk.wait_for_deletion()
    left = [numbers(folder)]
    for index in range(9, 14):
        log.append(b"", index, 1)
        log.sync()
        log._disk.wait_for_deletion()
        left.append(numbers(folder))
    assert left[:3] == [[2, 3, 4, 5, 6, 7], [3, 4, 5, 6, 7], [4, 5, 6, 7]]
    assert left[-1] == [7]


def test_install_makes_all_older_segments_obsolete(tmp_path: Path) -> None:
    folder = tmp_path / "log"
    log = one_segment_each(folder, 7)
    log.install(DumpRef(9, 2, "0" * 64, "dump-9"))
    log.close()
    assert reopened(folder).entries == [(b"\x01", 9, 2)]
    assert numbers(folder) == [7]


def test_segments_of_truncated_entries_are_deleted(tmp_path: Path) -> None:
    folder = tmp_path / "log"
    log = one_segment_each(folder, 7)
    log.truncate_from(3)
    for index in range(3, 5):
        log.append(bytes(6000), index, 2)
        log.sync()
    assert numbers(folder)[-1] == 9
    log.compact(dump_at(log, 4), 4)
    log.append(b"", 5, 2)
    for _ in range(8):
        log.set_term(log.term + 1, None)
        log._disk.wait_for_deletion()
    assert numbers(folder) == [9]
    log.close()
    assert reopened(folder).entries == log.entries


def test_entry_may_be_larger_than_a_segment(tmp_path: Path) -> None:
    folder = tmp_path / "log"
    log = RaftLog.create(folder, segment_bytes=SEGMENT)
    log.append(bytes(100_000), 2, 1)
    log.append(b"small", 3, 1)
    log.sync()
    log.append(b"next", 4, 1)
    log.sync()
    log.close()
    assert reopened(folder).entries == log.entries


def test_segment_from_a_diverged_copy_is_damage(tmp_path: Path) -> None:
    folder = tmp_path / "log"
    copy = tmp_path / "copy"
    log = one_segment_each(folder, 3)
    log.close()
    shutil.copytree(folder, copy)
    for place, content in ((folder, b"a"), (copy, b"b")):
        log = RaftLog.open(place, segment_bytes=SEGMENT)
        for index in range(5, 8):
            log.append(content * 6000, index, 1)
            log.sync()
        log.close()
    name = sorted(path.name for path in folder.iterdir())[-1]
    shutil.copy(copy / name, folder / name)
    with pytest.raises(Damaged, match=f"{name}.*frame 11 is not the successor of frame 10"):
        reopened(folder)


def test_mismatched_segment_checkpoint_is_damage(tmp_path: Path) -> None:
    folder = tmp_path / "log"
    log = one_segment_each(folder, 3)
    log._synced_checkpoint = log._synced_checkpoint._replace(term=7)  # Simulate a bug.
    log.append(bytes(6000), 5, 1)
    log.sync()
    log.close()
    with pytest.raises(Damaged, match="the checkpoint record does not match the previous segments"):
        reopened(folder)


def test_log_reopens_after_install_with_a_pending_commit_index(tmp_path: Path) -> None:
    """The install frame may carry the old log's commit index, unlike the next checkpoint."""
    folder = tmp_path / "log"
    log = RaftLog.create(folder, segment_bytes=SEGMENT)
    for index in range(2, 10):
        log.append(b"\x00", index, 1)
    log.set_commit(8)
    log.install(DumpRef(20, 1, "0" * 64, "dump-20"))
    for index in (21, 22):
        log.append(bytes(6000), index, 1)
        log.sync()
    log.close()
    again = reopened(folder)
    assert (again.entries, again.commit_index) == (log.entries, 20)


def test_large_frames_are_not_followed_by_preallocation(tmp_path: Path) -> None:
    disk = _Sizes()
    log = RaftLog.create(tmp_path / "log", segment_bytes=16 * ZEROS_AHEAD, disk=disk)
    disk.written.clear()
    for index, size in enumerate([100_000, 100_000, 100, 100], 2):
        log.append(bytes(size), index, 1)
        log.sync()
    sizes = [size for _, size in disk.written]
    assert [size > 90_000 for size in sizes] == [True, True, False, True, False]
    log.close()


class _Sizes(Disk):
    """A real disk that records the end offset and size of each write."""

    def __init__(self) -> None:
        self.written: list[tuple[int, int]] = []

    def write(self, fd: int, data: bytes, offset: int) -> None:
        self.written.append((offset + len(data), len(data)))
        super().write(fd, data, offset)


def test_zeros_are_preallocated_in_batches(tmp_path: Path) -> None:
    disk = _Sizes()
    segment_bytes = 2 * ZEROS_AHEAD
    log = RaftLog.create(tmp_path / "log", segment_bytes=segment_bytes, disk=disk)
    disk.written.clear()
    for index in range(2, 302):
        log.append(bytes(1000), index, 1)
        log.sync()
    ahead = [size for _, size in disk.written if size > 2000]
    assert len(log._segments) == 2
    assert len(ahead) == 3  # Twice in the first segment and once in the second.
    assert max(end for end, _ in disk.written) == segment_bytes
    log.close()
    assert all(p.stat().st_size == segment_bytes for p in (tmp_path / "log").iterdir())

    disk = _Sizes()
    again = RaftLog.open(tmp_path / "log", segment_bytes=segment_bytes, disk=disk)
    assert again.entries == log.entries
    for index in (302, 303):
        again.append(bytes(1000), index, 1)
        again.sync()
    assert [size > 2000 for _, size in disk.written] == [False, True, False]
    again.close()


def test_opening_a_log_does_not_allocate_its_preallocated_space(tmp_path: Path) -> None:
    """The allocator would keep that memory. The entry's own zeros must still be read."""
    log = RaftLog.create(tmp_path)
    data = b"a" + bytes(200_000)
    log.append(data, 2, 1)
    log.sync()
    log.close()
    tracemalloc.start()
    try:
        assert reopened(tmp_path).entries[-1] == (data, 2, 1)
        assert tracemalloc.get_traced_memory()[1] < 2_000_000
    finally:
        tracemalloc.stop()
