"""A node that starts or catches up leaves its log on disk, and reads it to apply it."""

from __future__ import annotations

import errno
import os
import tracemalloc
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from heroctl_core.base.codec import pack
from heroctl_core.errors import Damaged, FileLost
from heroctl_core.raft.consensus import compaction, core_callbacks
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.datadir import stored_state
from heroctl_core.raft.datadir.directory import DataDirectory
from heroctl_core.raft.log import unloading
from heroctl_core.raft.log.entries import MEMBERSHIP, REGULAR
from heroctl_core.raft.log.entry_log import Entry, RaftLog
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from tests.harness.in_memory.raft_bench import RaftBench, append_entries, members

NOW_MS = 1_700_000_000_000
WRITES = 60
VALUE_BYTES = 60_000
LOG_BYTES = WRITES * VALUE_BYTES
LAST_INDEX = WRITES + 1


@pytest.fixture(autouse=True)
def apply_in_small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Apply one entry in each iteration, and read two at a time."""
    monkeypatch.setattr(core_callbacks, "APPLY_SLICE_S", -1.0)
    monkeypatch.setattr(unloading, "READ_AHEAD_BYTES", 2 * VALUE_BYTES)


def make_entry(index: int) -> Entry:
    """Return an entry that repeats the same request, so that no history grows in memory."""
    put = PutJob("web", bytes(VALUE_BYTES), {}, None)
    command = encode(Envelope(bytes(16), NOW_MS, "ci", f"write-{index}.", put))
    return bytes([REGULAR]) + pack([NOW_MS, [command]]), index, 1


def fill_log(log: RaftLog, commit_index: int = LAST_INDEX) -> None:
    """Append `WRITES` entries and close the log."""
    with closing(log):
        for index in range(2, LAST_INDEX + 1):
            log.append(*make_entry(index))
            if index % 10 == 0:
                log.sync()
        log.set_commit(commit_index)
        log.sync()


def open_long_log(directory: Path, commit_index: int = LAST_INDEX) -> RaftLog:
    fill_log(RaftLog.create(directory, segment_bytes=LOG_BYTES // 4), commit_index)
    return RaftLog.open(directory)


def count_bytes_in_memory(log: RaftLog) -> int:
    return sum(len(data) for data, _, _ in log.entries)


def damage_entry(directory: Path, index: int) -> None:
    marker = f"write-{index}.".encode()
    (path,) = [path for path in directory.iterdir() if marker in path.read_bytes()]
    with path.open("r+b") as file:
        file.seek(file.read().index(marker))
        file.write(b"?")


def start_follower(log: RaftLog) -> RaftNode:
    return RaftBench().start("b", members("abc"), log)


def measure_peak_bytes(work: Callable[[], object]) -> int:
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_restart_applies_the_log_without_holding_it_in_memory(tmp_path: Path) -> None:
    def restart() -> None:
        with closing(RaftLog.open(tmp_path)) as log:
            node = start_follower(log)
            node.finish_replay()
            assert node.core.applied_index == LAST_INDEX
            assert node.machine.count("jobs") == 1

    open_long_log(tmp_path).close()
    assert measure_peak_bytes(restart) < LOG_BYTES / 2


def test_uncommitted_entries_are_in_memory_until_they_are_applied(tmp_path: Path) -> None:
    with closing(open_long_log(tmp_path, LAST_INDEX - 2)) as log:
        assert log.entries[-2:] == [make_entry(LAST_INDEX - 1), make_entry(LAST_INDEX)]
        assert count_bytes_in_memory(log) < 3 * VALUE_BYTES
        log.unload_through(LAST_INDEX)
        assert count_bytes_in_memory(log) < VALUE_BYTES
        assert log.load(log.entries[1:]) == list(map(make_entry, range(2, LAST_INDEX + 1)))


def test_restart_sees_a_large_membership_entry_before_applying_it(tmp_path: Path) -> None:
    configuration = members("abcdef123")
    data = bytes([MEMBERSHIP]) + configuration.encode()
    with closing(RaftLog.create(tmp_path)) as log:
        log.append(data, 2, 1)
        log.set_commit(2)
        log.sync()
    assert len(data) >= unloading.MIN_UNLOADED_BYTES
    with closing(RaftLog.open(tmp_path)) as log:
        assert start_follower(log).configuration == configuration


def test_follower_leaves_its_backlog_on_disk(tmp_path: Path) -> None:
    bench = RaftBench()
    with closing(RaftLog.create(tmp_path)) as log:
        node = bench.start("b", members("abc"), log)
        batch = map(make_entry, range(2, LAST_INDEX + 1))
        bench.receive("b", "a", append_entries(1, batch, previous=(1, 0), commit=LAST_INDEX))
        assert count_bytes_in_memory(log) < VALUE_BYTES
        for _ in range(WRITES):
            bench.run_iteration("b")
        assert node.core.applied_index == LAST_INDEX


def test_damage_between_the_start_and_the_replay_stops_the_node(tmp_path: Path) -> None:
    with closing(open_long_log(tmp_path)) as log:
        node = start_follower(log)
        damage_entry(tmp_path, 30)
        with pytest.raises(Damaged, match=r"segment at byte \d+: an entry has changed on disk"):
            for _ in range(WRITES):
                node.run_iteration()
        assert node.core.applied_index < 30
        assert node.machine.is_incomplete


def test_segment_that_is_deleted_before_the_replay_is_reported(tmp_path: Path) -> None:
    with closing(open_long_log(tmp_path)) as log:
        node = start_follower(log)
        log.segment_paths[1].unlink()
        with pytest.raises(FileLost):
            node.finish_replay()


def test_damage_to_an_applied_entry_is_repaired_after_the_replay(tmp_path: Path) -> None:
    with closing(open_long_log(tmp_path)) as log:
        node = start_follower(log)
        for _ in range(10):
            node.run_iteration()
        damage_entry(tmp_path, 5)
        with pytest.raises(Damaged):
            log.load(log.entries)
        for _ in range(2 * WRITES):
            node.run_iteration()
        assert (node.core.applied_index, log.damage) == (LAST_INDEX, None)


def test_replay_waits_for_a_file_descriptor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def fail_to_open(*_: object) -> int:
        raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))

    with closing(open_long_log(tmp_path)) as log:
        node = start_follower(log)
        with monkeypatch.context() as patch:
            patch.setattr(os, "open", fail_to_open)
            waits_s = [node.run_iteration() for _ in range(3)]
            node.finish_replay()
        assert min(waits_s) > 0
        assert caplog.text.count("Too many open files") == 1
        node.finish_replay()
        assert node.core.applied_index == LAST_INDEX


def test_no_raft_snapshot_starts_during_the_replay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It would keep the rows that the rest of the replay replaces."""
    monkeypatch.setattr(compaction, "DUMP_AFTER_ENTRIES", 10)
    with closing(open_long_log(tmp_path)) as log:
        node = start_follower(log)
        while not node.compaction.dumps.is_writing:
            node.run_iteration()
        assert node.core.applied_index == LAST_INDEX


def create_stopped_node(path: Path) -> Callable[[], stored_state.StoredState]:
    """Create a data directory with a long log, and return a function that reads its state."""
    with closing(DataDirectory.open(path, node_name="node-1", cluster_name="prod")) as directory:
        header = directory.bootstrap_cluster("prod", {"1" * 32: ("node-1", "127.0.0.1:7101")})
        generation = directory.generation_directory
    fill_log(RaftLog.open(generation / "log"))
    return lambda: stored_state.read_stored_state(generation, header, include_uncommitted=True)


def test_offline_read_does_not_hold_the_log_in_memory(tmp_path: Path) -> None:
    read_state = create_stopped_node(tmp_path / "data")
    assert read_state().index == LAST_INDEX
    assert measure_peak_bytes(read_state) < LOG_BYTES / 2


def test_offline_read_reports_damage_instead_of_an_earlier_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def scan_and_damage(directory: Path) -> object:
        scan = scan_log(directory)
        damage_entry(directory, 30)
        return scan

    scan_log = stored_state.scan_log
    read_state = create_stopped_node(tmp_path / "data")
    monkeypatch.setattr(stored_state, "scan_log", scan_and_damage)
    with pytest.raises(Damaged, match="an entry has changed on disk"):
        read_state()
