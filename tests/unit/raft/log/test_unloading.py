"""Applied log entries leave memory and are read back from disk unchanged."""

from __future__ import annotations

import errno
import os
import random
import resource
from contextlib import closing
from pathlib import Path
from unittest.mock import patch

import pytest

from heroctl_core.errors import Damaged, FileLost
from heroctl_core.raft.consensus import replication
from heroctl_core.raft.consensus.guard import AppendEntries, find_format_error
from heroctl_core.raft.log.entry_log import DumpRef, Entry, RaftLog
from heroctl_core.raft.log.replay import ANCHOR_DATA
from heroctl_core.raft.log.unloading import MIN_UNLOADED_BYTES
from tests.harness.in_memory.raft_bench import RaftBench, members
from tests.harness.injectors.crash_disk import CrashDisk, PowerCut


def count_bytes_in_memory(log: RaftLog) -> int:
    return sum(len(data) for data, _, _ in log.entries)


def make_dump(index: int, term: int) -> DumpRef:
    return DumpRef(index, term, "0" * 64, f"1-a-{index}-{term}.dump")


def create_unloaded_log(directory: Path) -> RaftLog:
    """Return a closed log whose five entries of 1000 bytes are only on disk."""
    with closing(RaftLog.create(directory, segment_bytes=65536)) as log:
        for index in range(2, 7):
            log.append(b"\0" + b"x" * 999, index, 1)
        log.sync()
        log.unload_through(6)
    return log


@pytest.mark.parametrize("seed", range(5))
def test_entries_are_unchanged_after_any_sequence_of_operations(tmp_path: Path, seed: int) -> None:
    rng = random.Random(seed)
    applied = 1
    term = 1
    expected: dict[int, Entry] = {}
    with closing(RaftLog.create(tmp_path, segment_bytes=16384)) as log:
        for _ in range(400):
            step = rng.random()
            index = log.last_index + 1
            if step < 0.55:
                expected[index] = b"\0" + rng.randbytes(rng.choice((5, 300, 3000))), index, term
                log.append(*expected[index])
            elif step < 0.7:
                log.sync()
            elif step < 0.78:
                log.truncate_from(rng.randint(applied + 1, index))
            elif step < 0.82:
                log.set_term(term := term + 1, None)
            elif step < 0.94:
                log.unload_through(applied := rng.randint(applied, log.last_index))
            elif step < 0.98:
                keep_from = rng.randint(log.first_index, applied)
                log.compact(make_dump(applied, log.term_at(applied)), keep_from)
            else:
                log.install(make_dump(applied := rng.randint(applied, index), term))
            anchor, *entries = log.load(log.entries)
            assert anchor[0] == ANCHOR_DATA
            assert entries == [expected[i] for i in range(log.first_index + 1, log.last_index + 1)]


def test_unapplied_entries_stay_in_memory(tmp_path: Path) -> None:
    with closing(RaftLog.create(tmp_path)) as log:
        entries = [(bytes(1000), index, 1) for index in range(2, 6)]
        for entry in entries:
            log.append(*entry)
        log.sync()
        log.unload_through(3)
        assert log.entries[3:] == entries[2:]
        assert count_bytes_in_memory(log) < 2100


def test_lagging_follower_catches_up_from_entries_on_disk(tmp_path: Path) -> None:
    bench = RaftBench()
    with closing(RaftLog.create(tmp_path)) as log:
        bench.start("a", members("abc"), log)
        bench.start("b", members("abc"))
        follower = bench.start("c", members("abc"))
        leader = bench.elect("a")
        for number in range(400):
            bench.write("a", number)
            if number % 40 == 39:
                bench.run(0.03, cut="c")
        assert (leader.machine.revision, follower.machine.revision) == (400, 0)
        assert count_bytes_in_memory(log) < 2 * MIN_UNLOADED_BYTES
        bench.run(0.5)
        assert follower.machine.fingerprints() == leader.machine.fingerprints()
        assert follower.log.entries == bench.nodes["b"].log.entries
        assert follower.log.dump is None


def test_leader_without_file_descriptors_lets_a_lagging_follower_wait(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    bench = RaftBench()
    with closing(RaftLog.create(tmp_path)) as log:
        bench.start("a", members("abc"), log)
        bench.start("b", members("abc"))
        follower = bench.start("c", members("abc"))
        leader = bench.elect("a")
        for number in range(40):
            bench.write("a", number)
        bench.run(0.03, cut="c")
        file_limits = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, file_limits[1]))
        try:
            bench.write("a", 40)
            bench.run(3)
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, file_limits)
        assert (leader.leading, leader.machine.revision, follower.machine.revision) == (True, 41, 0)
        assert caplog.text.count("Too many open files") == 1
        bench.run(0.5)
        assert follower.machine.fingerprints() == leader.machine.fingerprints()


def test_batch_limit_counts_the_size_on_disk(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replication.limits, "APPEND_BATCH_BYTES", 2500)
    batch, _ = replication._build_entry_batch(create_unloaded_log(tmp_path).entries, 1)
    assert len(batch) == 2


def test_follower_would_reject_a_reference(tmp_path: Path) -> None:
    message = AppendEntries(1, 1, 0, tuple(create_unloaded_log(tmp_path).entries[1:]), 1)
    assert find_format_error(message) == "entry 2 is of an unknown kind"


def test_entry_that_changed_on_disk_is_reported(tmp_path: Path) -> None:
    log = create_unloaded_log(tmp_path)
    (path,) = log.segment_paths
    path.write_bytes(path.read_bytes().replace(b"xxx", b"xyx", 1))
    with pytest.raises(Damaged, match="an entry has changed on disk"):
        log.load(log.entries)


def test_bad_sector_is_read_once_and_entries_in_memory_stay_available(tmp_path: Path) -> None:
    """Each attempt to read it can stall the node for seconds."""
    log = create_unloaded_log(tmp_path)
    with patch.object(os, "pread", side_effect=OSError(errno.EIO, "bad sector")) as read:
        for _ in range(2):
            with pytest.raises(Damaged, match="bad sector"):
                log.load(log.entries)
    assert read.call_count == 1
    assert log.load(log.entries[:1]) == [(ANCHOR_DATA, 1, 0)]


def test_deleted_segment_is_reported(tmp_path: Path) -> None:
    log = create_unloaded_log(tmp_path)
    log.segment_paths[0].unlink()
    with pytest.raises(FileLost):
        log.load(log.entries)


def damage_first_segment(log: RaftLog, marker: bytes) -> None:
    with log.segment_paths[0].open("r+b") as file:
        file.seek(file.read().index(marker))
        file.write(b"?")


def start_leader_with_lagging_follower(bench: RaftBench, log: RaftLog):
    bench.start("a", members("abc"), log)
    bench.start("b", members("abc"))
    follower = bench.start("c", members("abc"))
    leader = bench.elect("a")
    for number in range(40):
        bench.write("a", number)
    bench.run(0.03, cut="c")
    return leader, follower


@pytest.mark.parametrize("fault", ["changed byte", "bad sector"])
def test_leader_replaces_a_damaged_entry_with_a_raft_snapshot(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    def fail_to_read(*_):
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    bench = RaftBench()
    with closing(RaftLog.create(tmp_path)) as log:
        leader, follower = start_leader_with_lagging_follower(bench, log)
        damage_first_segment(log, b"job-20")
        if fault == "bad sector":
            monkeypatch.setattr(os, "pread", fail_to_read)
        bench.write("a", 40)
        bench.run(3)
        monkeypatch.undo()
        bench.write("a", 41)
        bench.run(0.5)
        assert (leader.leading, leader.warnings, follower.machine.revision) == (True, [], 42)
        assert follower.machine.fingerprints() == leader.machine.fingerprints()
        assert caplog.text.count("the log was rewritten from memory") == 1
        expected = log.load(log.entries), log.term, log.vote, log.dump
    with closing(RaftLog.open(tmp_path)) as log:
        assert (log.entries, log.term, log.vote, log.dump) == expected


@pytest.mark.slow
def test_leader_keeps_serving_while_the_disk_is_too_full_for_a_repair(tmp_path: Path) -> None:
    bench = RaftBench()
    disk = CrashDisk()
    with closing(RaftLog.create(tmp_path, segment_bytes=65536, disk=disk)) as log:
        leader, follower = start_leader_with_lagging_follower(bench, log)
        damage_first_segment(log, b"job-20")
        disk.fail["create"] = OSError(errno.ENOSPC, "No space left on device")
        bench.write("a", 40)
        bench.run(3)
        assert (leader.machine.revision, leader.leading) == (41, True)
        assert "do not stop this node" in leader.warnings[0]
        disk.fail.clear()
        bench.run(61)
        assert (leader.warnings, follower.machine.revision) == ([], 41)


@pytest.mark.parametrize("operations", range(8))
def test_power_cut_during_a_repair_loses_nothing(tmp_path: Path, operations: int) -> None:
    disk = CrashDisk()
    entries = [(b"\0" + b"x" * 3000, index, 2) for index in range(2, 12)]
    log = RaftLog.create(tmp_path, segment_bytes=16384, disk=disk)
    log.set_term(2, "b")
    for entry in entries:
        log.append(*entry)
        log.sync()
    log.unload_through(8)
    log.compact(make_dump(7, 2), 1)
    assert not log.is_repairable  # Entry 8 is neither in the snapshot nor in memory.
    log.compact(make_dump(8, 2), 1)
    disk.stop_at = len(disk.operations) + operations
    with pytest.raises(PowerCut):
        log.repair()
        log.append(b"\0", 12, 2)
        log.sync()
    disk.power_cut(random.Random(operations))
    with closing(RaftLog.open(tmp_path)) as log:
        assert (log.entries[-3:], log.term, log.vote) == (entries[-3:], 2, "b")
        assert log.dump == make_dump(8, 2)
