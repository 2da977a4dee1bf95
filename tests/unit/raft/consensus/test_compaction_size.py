"""Tests for how long the log grows before a Raft snapshot replaces it."""

from __future__ import annotations

import itertools
from collections import deque
from contextlib import closing
from pathlib import Path

import pytest

from heroctl_core import limits
from heroctl_core.base.codec import pack
from heroctl_core.raft.consensus import compaction
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.log.entry_log import RaftLog
from heroctl_core.state.cluster_commands import AbortRestore, StageRows
from heroctl_core.state.commands import Command, PutJob
from heroctl_core.state.envelope import Envelope, encode
from tests.harness.in_memory.raft_bench import (
    RaftBench,
    SentFrame,
    append_entries,
    entries,
    members,
    to_wire_form,
)
from tests.harness.injectors.crash_disk import CrashDisk
from tests.harness.simulation import disk as simulated_disk

ROWS = 40
VALUE_BYTES = 2000
STEP_S = 0.02
_numbers = itertools.count()


@pytest.fixture(autouse=True)
def lower_minimum_log_size(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the state of `ROWS` rows eight times as large as the minimum, like one of 500 MB."""
    monkeypatch.setattr(compaction, "DUMP_AFTER_BYTES", ROWS * VALUE_BYTES // 8)


def write_row(leader: RaftNode) -> None:
    """Write the next of `ROWS` rows. Once all exist, the state no longer grows."""
    number = next(_numbers)
    propose(leader, number, PutJob(f"job-{number % ROWS}", bytes(VALUE_BYTES), {}, None))


def propose(leader: RaftNode, number: int, command: Command) -> None:
    request_id = number.to_bytes(16)
    leader.propose(encode(Envelope(request_id, 1_700_000_000_000, "ci", "t", command)), request_id)


def fill_state(bench: RaftBench, cut: str = "") -> None:
    """Create all rows on the leader a, and compact its log."""
    for _ in range(ROWS):
        write_row(bench.nodes["a"])
    bench.run(0.2, cut)
    bench.write_dump("a")


def count_writes_until_snapshot(bench: RaftBench, cut: str = "") -> int:
    leader = bench.nodes["a"]
    dump = leader.log.dump
    for count in range(1, 3 * ROWS):
        write_row(leader)
        bench.run(0.01, cut)
        if leader.compaction.dumps.is_writing or leader.log.dump != dump:
            return count
    raise AssertionError("the log is never compacted")


def test_log_grows_to_the_size_of_the_state() -> None:
    bench = RaftBench()
    bench.start_cluster("a")
    fill_state(bench)
    assert count_writes_until_snapshot(bench) == pytest.approx(ROWS, rel=0.15)


def test_staged_restore_delays_compaction_at_most_twofold_and_until_it_ends() -> None:
    bench = RaftBench()
    bench.start_cluster("a")
    fill_state(bench)
    leader = bench.nodes["a"]
    propose(leader, next(_numbers), StageRows("restore", "", []))
    assert count_writes_until_snapshot(bench) == pytest.approx(2 * ROWS, rel=0.15)
    for _ in range(ROWS * 3 // 2):
        write_row(leader)
    bench.run(1)
    dump = leader.log.dump
    propose(leader, next(_numbers), AbortRestore("restore"))
    bench.run(1)
    assert leader.log.dump != dump


@pytest.mark.parametrize(("is_down", "factor"), [(False, 2), (True, 1)])
@pytest.mark.parametrize("entries_max", [compaction.DUMP_AFTER_ENTRIES, ROWS // 2])
def test_only_a_live_follower_delays_compaction_and_at_most_twofold(
    monkeypatch: pytest.MonkeyPatch, entries_max: int, is_down: bool, factor: int
) -> None:
    bench = RaftBench()
    bench.start_cluster()
    fill_state(bench)
    monkeypatch.setattr(compaction, "DUMP_AFTER_ENTRIES", entries_max)
    if is_down:
        bench.stop("c")
    else:
        bench.run(1.2, cut="c")  # A slow link can be silent for more than an election timeout.
    expected = factor * min(ROWS, entries_max)
    assert count_writes_until_snapshot(bench, cut="c") == pytest.approx(expected, rel=0.15)


def test_nearly_full_disk_keeps_the_log_short(tmp_path: Path) -> None:
    """A log of the size of the state would leave no space for the snapshot."""

    class ShrinkingDisk(CrashDisk):
        free_bytes = limits.STATE_BYTES

        def get_free_bytes(self, fd: int) -> int:
            return self.free_bytes

    bench = RaftBench()
    disk = ShrinkingDisk()
    with closing(RaftLog.create(tmp_path, segment_bytes=8192, disk=disk)) as log:
        bench.start("a", members("a"), log)
        leader = bench.elect("a")
        fill_state(bench)
        disk.free_bytes = leader.machine.size_bytes * 3 // 2
        assert count_writes_until_snapshot(bench) < ROWS / 4


@pytest.mark.parametrize(("leader_commit", "dump_index"), [(90, 81), (200, 111)])
def test_follower_catches_up_before_its_own_snapshot_unless_the_log_doubles(
    monkeypatch: pytest.MonkeyPatch, leader_commit: int, dump_index: int
) -> None:
    """The snapshot would keep all the rows that catching up replaces."""
    monkeypatch.setattr(compaction, "DUMP_AFTER_ENTRIES", 50)
    bench = RaftBench()
    node = bench.start("b", members("abc"))
    while not node.compaction.dumps.is_writing:
        last = node.log.last_index
        previous = (last, node.log.term_at(last))
        batch = entries(last + 1, last + 10)
        bench.receive("b", "a", append_entries(1, batch, previous=previous, commit=leader_commit))
    assert node.core.applied_index == dump_index


class SlowLink:
    """Runs a bench in which the frames from a to c share a limited bandwidth."""

    def __init__(self, bench: RaftBench, bytes_per_s: float) -> None:
        self._bench = bench
        self._bytes_per_s = bytes_per_s
        self._in_transit: deque[tuple[float, SentFrame]] = deque()  # With the time of arrival.

    def step(self) -> None:
        """Advance the clock by `STEP_S`, deliver the frames that have arrived and run all nodes."""
        bench = self._bench
        bench.clock.advance(STEP_S)
        now_s = bench.clock.monotonic_s()
        arrived = []
        for sent in bench.sent:
            if (sent.source, sent.target) == ("a", "c"):
                start_s = self._in_transit[-1][0] if self._in_transit else now_s
                transit_s = len(pack(to_wire_form(sent.frame))) / self._bytes_per_s
                self._in_transit.append((start_s + transit_s, sent))
            else:
                arrived.append(sent)
        bench.sent.clear()
        while self._in_transit and self._in_transit[0][0] <= now_s:
            arrived.append(self._in_transit.popleft()[1])
        for source, target, frame in arrived:
            bench.nodes[target].receive(source, to_wire_form(frame))
        for letter in bench.nodes:
            bench.run_iteration(letter)


@pytest.mark.slow
@pytest.mark.parametrize("entries_max", [compaction.DUMP_AFTER_ENTRIES, ROWS // 2])
def test_follower_that_needs_a_snapshot_catches_up_on_a_slow_link_under_writes(
    monkeypatch: pytest.MonkeyPatch, entries_max: int
) -> None:
    """The writes during one transfer exceed DUMP_AFTER_BYTES, and the smaller `entries_max`."""
    bench = RaftBench()
    leader = bench.start_cluster()
    fill_state(bench, cut="c")
    monkeypatch.setattr(compaction, "DUMP_AFTER_ENTRIES", entries_max)
    monkeypatch.setattr(simulated_disk._PlaceholderDumpSource, "size", leader.machine.size_bytes)
    for name in ("DUMP_CHUNK_BYTES", "APPEND_BATCH_BYTES"):
        monkeypatch.setattr(limits, name, 4 * VALUE_BYTES)
    link = SlowLink(bench, bytes_per_s=leader.machine.size_bytes / 2)
    follower = bench.nodes["c"]
    lags = []
    for _ in range(150):  # These are ten writes a second, which take half of the bandwidth.
        write_row(leader)
        for _ in range(5):
            link.step()
        lags.append(leader.core.applied_index - follower.core.applied_index)
    assert max(lags[-30:]) <= 2
