"""The Raft log on a disk that fails, fills up or loses power, and in a killed process."""

from __future__ import annotations

import errno
import os
import random
import shutil
import subprocess
import sys
import threading
from collections.abc import Callable
from pathlib import Path

import pytest

import heroctl_core
from heroctl_core.errors import FileLost, LogFault, LogFull, NodeFault, UsageError
from heroctl_core.raft.log.disk import Disk
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.raft.log.records import DumpRef
from tests.harness.injectors.crash_disk import CrashDisk, PowerCut
from tests.harness.paths import PROGRAMS
from tests.harness.raft.logs import BROKEN, NO_SPACE, SEGMENT, fill, reopen_log


def make(tmp_path: Path) -> tuple[RaftLog, CrashDisk]:
    disk = CrashDisk()
    return RaftLog.create(tmp_path / "log", segment_bytes=SEGMENT, disk=disk), disk


CALLS: dict[str, Callable[[RaftLog], object]] = {
    "append": lambda log: log.append(b"", log.last_index + 1, 9),
    "truncate_from": lambda log: log.truncate_from(2),
    "set_term": lambda log: log.set_term(9, None),
    "set_term to the same": lambda log: log.set_term(log.term, log.vote),
    "install": lambda log: log.install(DumpRef(99, 9, "", "d")),
    "compact": lambda log: log.compact(DumpRef(2, 1, "", "d"), 2),
    "sync": lambda log: log.sync(),
    "sync_commit": lambda log: log.sync_commit(),
}


@pytest.mark.parametrize("operation", ["write", "sync_data"])
@pytest.mark.parametrize("call", CALLS)
def test_every_call_fails_after_a_failed_sync(tmp_path: Path, operation: str, call: str) -> None:
    log, disk = make(tmp_path)
    fill(log, 3)
    disk.fail[operation] = BROKEN
    with pytest.raises(LogFault, match=r"segment could not be written: Input/output error"):
        log.sync()
    disk.fail.clear()
    assert log.synced_index == 1
    with pytest.raises(LogFault, match="Input/output error"):
        CALLS[call](log)
    log.close()


def test_enospc_from_fdatasync_is_fatal(tmp_path: Path) -> None:
    """After any failed fdatasync, the content on disk is unknown."""
    log, disk = make(tmp_path)
    fill(log, 3)
    disk.fail["sync_data"] = NO_SPACE
    with pytest.raises(LogFault):
        log.sync()


def test_shortage_of_file_descriptors_does_not_require_a_reboot(tmp_path: Path) -> None:
    log, disk = make(tmp_path)
    fill(log, 1, size=SEGMENT)
    disk.fail["create"] = OSError(errno.EMFILE, "Too many open files")
    with pytest.raises(NodeFault, match="Too many open files") as caught:
        log.sync()
    log.close()
    assert not isinstance(caught.value, LogFault)


def test_compacted_entry_has_no_term(tmp_path: Path) -> None:
    log, _ = make(tmp_path)
    fill(log, 3)
    log.compact(DumpRef(3, 1, "", "d"), 3)
    with pytest.raises(ValueError, match="entry 2 is not in"):
        log.term_at(2)
    log.close()


def test_closed_log_rejects_calls(tmp_path: Path) -> None:
    log, _ = make(tmp_path)
    log.close()
    log.close()
    with pytest.raises(UsageError, match="the log is closed"):
        log.append(b"", 2, 1)


@pytest.mark.parametrize("operation", ["write", "create", "sync", "rename"])
def test_sync_succeeds_again_once_there_is_space(tmp_path: Path, operation: str) -> None:
    log, disk = make(tmp_path)
    fill(log, 3)
    log.sync()
    fill(log, 60)
    disk.fail[operation] = NO_SPACE
    for _ in range(3):
        with pytest.raises(LogFull, match=r"no space for the log in .*: No space left") as caught:
            log.sync()
        assert not isinstance(caught.value, LogFault)
        assert (log.dirty, log.synced_index, log.last_index) == (True, 4, 64)
        assert reopen_log(tmp_path).last_index == 4
    disk.fail.clear()
    log.sync()
    fill(log, 200)
    log.sync()
    assert log.synced_index == 264
    assert reopen_log(tmp_path).entries == log.entries


@pytest.mark.parametrize("call", ["set_term", "install", "compact"])
def test_durable_call_on_a_full_disk_has_no_effect(tmp_path: Path, call: str) -> None:
    log, disk = make(tmp_path)
    fill(log, 3)
    disk.fail["write"] = NO_SPACE
    before = (list(log.entries), log.term, log.vote, log.dump)
    with pytest.raises(LogFull):
        CALLS[call](log)
    assert (list(log.entries), log.term, log.vote, log.dump) == before
    disk.fail.clear()
    log.sync()
    again = reopen_log(tmp_path)
    assert (again.entries, again.term, again.vote, again.dump) == before


def test_partial_frame_is_wiped_before_starting_a_new_segment(tmp_path: Path) -> None:
    log, disk = make(tmp_path)
    fill(log, 3)
    log.sync()
    fill(log, 20)
    write = disk.write

    def write_half(fd: int, data: bytes, offset: int) -> None:
        write(fd, data[: len(data) // 2], offset)
        raise NO_SPACE

    disk.write = write_half  # type: ignore[method-assign]
    with pytest.raises(LogFull):
        log.sync()
    disk.write = write  # type: ignore[method-assign]
    log.truncate_from(6)
    fill(log, 1, size=20_000)  # This does not fit in the current segment.
    log.sync()
    assert len(list((tmp_path / "log").iterdir())) == 2
    assert reopen_log(tmp_path).entries == log.entries


def test_wiped_partial_frame_is_synced_before_a_new_segment_exists(tmp_path: Path) -> None:
    """If a power cut brought the partial frame back, the log would count as damaged."""
    log, disk = make(tmp_path)
    fill(log, 1)
    disk.fail["write"] = NO_SPACE
    with pytest.raises(LogFull):
        log.sync()
    disk.fail.clear()
    disk.operations.clear()
    fill(log, 1, size=SEGMENT)
    log.sync()
    log.close()
    assert disk.operations[:3] == ["write", "sync_data", "create"]


@pytest.mark.parametrize("size", [1, SEGMENT], ids=["same segment", "new segment"])
def test_sync_fails_after_the_directory_was_replaced_by_a_copy(tmp_path: Path, size: int) -> None:
    log, _ = make(tmp_path)
    moved = (tmp_path / "log").rename(tmp_path / "moved")
    shutil.copytree(moved, tmp_path / "log")
    fill(log, 1, size=size)
    with pytest.raises(FileLost):
        log.sync()
    log.close()
    with pytest.raises(FileLost):
        log.sync()


def test_shorter_frame_can_overwrite_a_partial_one(tmp_path: Path) -> None:
    log, disk = make(tmp_path)
    fill(log, 3)
    write = disk.write

    def write_most(fd: int, data: bytes, offset: int) -> None:
        write(fd, data[:-1], offset)
        raise NO_SPACE

    disk.write = write_most  # type: ignore[method-assign]
    with pytest.raises(LogFull):
        log.set_term(7, "b" * 200)
    disk.write = write  # type: ignore[method-assign]
    log.sync()
    assert reopen_log(tmp_path).entries == log.entries
    fill(log, 1, size=20_000)
    log.sync()
    assert reopen_log(tmp_path).entries == log.entries


def test_frame_is_durable_without_space_for_preallocation(tmp_path: Path) -> None:
    """The zeros only make later writes cheaper."""
    log, disk = make(tmp_path)
    write = disk.write

    def write_no_zeros(fd: int, data: bytes, offset: int) -> None:
        if not any(data):
            write(fd, data[:100], offset)
            raise NO_SPACE
        write(fd, data, offset)

    disk.write = write_no_zeros  # type: ignore[method-assign]
    fill(log, 3)
    log.sync()
    log.set_term(7, "me")
    assert (log.synced_index, log.term) == (4, 7)
    again = reopen_log(tmp_path)
    assert (again.entries, again.term, again.vote) == (log.entries, 7, "me")


def test_io_error_during_preallocation_is_fatal(tmp_path: Path) -> None:
    log, disk = make(tmp_path)
    write = disk.write

    def write_no_zeros(fd: int, data: bytes, offset: int) -> None:
        if not any(data):
            raise BROKEN
        write(fd, data, offset)

    disk.write = write_no_zeros  # type: ignore[method-assign]
    fill(log, 3)
    with pytest.raises(LogFault):
        log.sync()


@pytest.mark.parametrize("seed", range(6))
def test_unsynced_frame_found_at_startup_survives_a_power_cut(tmp_path: Path, seed: int) -> None:
    """A killed process leaves it in the page cache, and the next one acknowledges it."""
    log, disk = make(tmp_path)
    disk.sync_directory(tmp_path)  # In a node, the log's directory is durable.
    fill(log, 3)
    killed = disk.stop_at = len(disk.operations) + 2  # Stop before the sync.
    with pytest.raises(PowerCut):
        log.sync()
    assert disk.operations[killed - 2 :] == ["write", "write"]
    disk.stop_at = None
    again = RaftLog.open(tmp_path / "log", segment_bytes=SEGMENT, disk=disk)
    assert again.last_index == 4
    again.close()
    disk.power_cut(random.Random(seed))
    assert reopen_log(tmp_path).last_index == 4


@pytest.mark.parametrize(
    ("error", "kind"), [(NO_SPACE, LogFull), (BROKEN, LogFault)], ids=["full", "broken"]
)
def test_failed_create_can_be_retried(
    tmp_path: Path, error: OSError, kind: type[Exception]
) -> None:
    disk = CrashDisk()
    disk.fail["create"] = error
    with pytest.raises(kind, match=r"cannot create a log in .*log"):
        RaftLog.create(tmp_path / "log", disk=disk)
    disk.fail.clear()
    RaftLog.create(tmp_path / "log", disk=disk).close()


def test_create_refuses_a_non_empty_directory(tmp_path: Path) -> None:
    log, _ = make(tmp_path)
    fill(log, 3)
    log.sync()
    with pytest.raises(UsageError, match="log: the directory is not empty"):
        RaftLog.create(tmp_path / "log")
    assert reopen_log(tmp_path).last_index == 4


def run_workload(log: RaftLog, promise: Callable[[str, object], None]) -> None:
    """Make every kind of call on the log and report each durability guarantee to `promise`."""
    for round_ in range(1, 4):
        log.set_term(round_, "a" * 32)
        promise("term", round_)
        fill(log, 20, term=round_)
        log.sync()
        promise("last", log.last_index)
        log.truncate_from(log.last_index - 3)
        fill(log, 30, term=round_)
        log.sync()
        promise("last", log.last_index)
        dump = DumpRef(log.last_index - 5, round_, "0" * 64, f"dump-{round_}")
        log.compact(dump, dump.index - 5)
        promise("dump", dump)
    dump = DumpRef(1000, 5, "1" * 64, "dump-4")
    log.install(dump)
    promise("dump", dump)
    promise("last", 1000)
    fill(log, 80, term=5)
    log.sync()
    promise("last", 1080)


def count_workload_operations(tmp_path: Path) -> int:
    disk = CrashDisk()
    log = RaftLog.create(tmp_path / "count", segment_bytes=SEGMENT, disk=disk)
    run_workload(log, lambda *_: None)
    log.close()
    return len(disk.operations)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(4))
def test_power_cut_at_any_operation_keeps_synced_data(tmp_path: Path, seed: int) -> None:
    total = count_workload_operations(tmp_path)
    assert total > 60
    for stop_at in range(total + 1):
        chance = random.Random(seed * 1000 + stop_at)
        folder = tmp_path / f"log-{stop_at}"
        disk = CrashDisk()
        log = RaftLog.create(folder, segment_bytes=SEGMENT, disk=disk)
        disk.stop_at = stop_at
        promised: dict[str, object] = {"term": 0, "last": 1, "dump": None}
        try:
            run_workload(log, promised.__setitem__)
        except PowerCut:
            pass
        disk.power_cut(chance)
        check_promises(RaftLog.open(folder, segment_bytes=SEGMENT), promised)


def check_promises(log: RaftLog, promised: dict[str, object]) -> None:
    assert log.term >= int(str(promised["term"]))
    # The workload may have stopped right after a truncation.
    assert log.last_index >= int(str(promised["last"])) - 4
    assert log.entries[-1][2] <= max(log.term, 5)
    if isinstance(promised["dump"], DumpRef):
        assert log.dump is not None
        assert log.dump.index >= promised["dump"].index
    indexes = [index for _, index, _ in log.entries]
    assert indexes == list(range(indexes[0], indexes[-1] + 1))
    for data, index, _ in log.entries[1:]:
        assert data == bytes([index % 251]) * 300
    log.close()
    again = RaftLog.open(log._directory, segment_bytes=SEGMENT)
    assert again.entries == log.entries
    again.close()


def test_failed_segment_deletion_is_fatal(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Deletion runs in the background, so the next deletion reports the error."""
    log = RaftLog.create(tmp_path / "log", segment_bytes=SEGMENT)

    def fail(_disk: Disk, _path: Path) -> None:
        raise BROKEN

    monkeypatch.setattr(Disk, "unlink", fail)
    with pytest.raises(LogFault, match="Input/output error"):
        for index in range(2, 2_000):
            log.append(b"x" * 1000, index, 1)
            log.sync()
            if index % 50 == 0:
                log.compact(DumpRef(index, 1, "0" * 64, f"dump-{index}"), index)
                log._disk.wait_for_deletion()
    log.close()


def test_segments_are_deleted_one_at_a_time_and_close_waits(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    gate = threading.Event()
    unlink = Disk.unlink
    removed = []

    def slow(disk: Disk, path: Path) -> None:
        assert gate.wait(10)
        removed.append(path.name)
        unlink(disk, path)

    monkeypatch.setattr(Disk, "unlink", slow)
    log = RaftLog.create(tmp_path / "log", segment_bytes=SEGMENT)
    fill(log, 300)
    log.sync()
    for _ in range(20):
        fill(log, 30)
        log.sync()
    log.compact(DumpRef(log.last_index, 1, "0" * 64, "dump"), log.last_index)
    there = len(list((tmp_path / "log").iterdir()))
    fill(log, 10)
    log.sync()
    assert removed == [] and there > 5
    gate.set()
    log.close()
    assert len(removed) == 1
    assert reopen_log(tmp_path).entries == log.entries
    assert removed == sorted(removed) and len(list((tmp_path / "log").iterdir())) <= 2


WRITER = PROGRAMS / "log_writer.py"
ROUNDS = 20


def data_of(index: int) -> bytes:
    return b"\0" + random.Random(index).randbytes(index * 37 % 3000)


def run_and_kill(folder: Path, seed: int, lines: int) -> list[list[str]]:
    """Kill the writer after about `lines` lines and return its output."""
    source = str(Path(heroctl_core.__file__).parents[1])
    process = subprocess.Popen(
        [sys.executable, str(WRITER), str(folder), str(seed)],
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": source},
    )
    assert process.stdout is not None
    reports = [process.stdout.readline() for _ in range(lines)]
    process.kill()
    reports += process.stdout.readlines()
    process.stdout.close()
    process.wait()
    return [line.split() for line in reports if line.endswith("\n")]


@pytest.mark.process
def test_synced_entries_and_term_survive_repeated_sigkill(tmp_path: Path) -> None:
    chance = random.Random(4)
    folder = tmp_path / "log"
    RaftLog.create(folder, segment_bytes=256 * 1024).close()
    for seed in range(1, ROUNDS + 1):
        reports = run_and_kill(folder, seed, chance.randint(1, 150))
        assert reports
        log = RaftLog.open(folder, segment_bytes=256 * 1024)
        for what, index, term in reports:
            assert int(index) <= log.last_index, reports[-1]
            assert int(term) <= log.term
            if what == "compacted":
                assert log.dump is not None
                assert log.dump.index >= int(index)
        assert log.vote == f"{seed:032x}"
        for data, at, _ in log.load(log.entries[1:]):
            assert data == data_of(at)
        assert log.commit_index <= log.last_index
        log.close()
    assert log.last_index > 2000
