"""Tests for snapshot transfer: chunks, windows and retransmission."""

from __future__ import annotations

import random

import pytest

from heroctl_core.limits import DUMP_CHUNK_BYTES
from heroctl_core.raft.log.records import DumpRef
from heroctl_core.raft.snapshots.install import DumpReceiver, DumpSender, InstallableDump
from heroctl_core.state.machine import StateMachine
from tests.harness.clock import ManualClock
from tests.harness.in_memory.raft_bench import RaftBench, members
from tests.harness.simulation.disk import DumpDisk, SimulatedDumps


class Ends:
    """A sender with snapshots at indexes 5 and 9, and a receiver; `sent` holds the frames."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.sent: list[list[object]] = []
        shared: dict[str, object] = {}
        here = SimulatedDumps(DumpDisk(), random.Random(1), shared)  # type: ignore[arg-type]
        self.there = SimulatedDumps(DumpDisk(), random.Random(1), shared)  # type: ignore[arg-type]
        self.old, self.new = (self.written(here, index) for index in (5, 9))
        self.sender = DumpSender(here, self.clock, lambda _, frame: self.sent.append(frame))
        self.receiver = DumpReceiver(self.there)

    @staticmethod
    def written(dumps: SimulatedDumps, index: int) -> DumpRef:
        """Write a snapshot to the sender's disk."""
        dumps.start_write(index, 1, members("ab"), StateMachine())
        while (ref := dumps.poll_written_dump()) is None:
            pass
        return ref

    def work(self, ref: DumpRef) -> list[list[object]]:
        """Return the chunks that the sender sends now."""
        self.sent.clear()
        self.sender.send_chunks({"b"}, ref, 1)
        return list(self.sent)

    def arrive(self, frames: list[list[object]]) -> None:
        """Deliver chunks to the receiver and its acknowledgements to the sender."""
        for _, _, identity, offset, data in frames:
            held = self.receiver.receive("a", identity, offset, data)  # type: ignore[arg-type]
            self.sender.handle_ack("b", identity[2], held)  # type: ignore[index]


def test_snapshot_is_sent_in_windows_of_chunks_and_loaded() -> None:
    ends = Ends()
    offsets = []
    while frames := ends.work(ends.new):
        assert len(frames) <= 4
        offsets += [frame[3] for frame in frames]
        ends.arrive(frames)
    assert offsets == [n * DUMP_CHUNK_BYTES for n in range(len(offsets))]
    assert ends.receiver.loading_for == "a"
    loaded = None
    while loaded is None:
        loaded = ends.there.poll_loaded_dump()
    assert isinstance(loaded, InstallableDump)
    assert loaded.ref == ends.new


def test_unacknowledged_window_is_resent_after_a_second() -> None:
    ends = Ends()
    first = ends.work(ends.new)
    ends.arrive(first[:1])
    ends.work(ends.new)
    ends.clock.advance(1.0)
    assert ends.work(ends.new) == []
    ends.clock.advance(0.01)
    assert ends.work(ends.new)[0][3] == DUMP_CHUNK_BYTES


def test_transfer_continues_despite_a_newer_snapshot() -> None:
    """Otherwise a follower on a slow link would never get a complete one."""
    ends = Ends()
    ends.arrive(ends.work(ends.old))
    ends.clock.advance(0.9)
    assert all(frame[2][0] == 5 for frame in ends.work(ends.new))  # type: ignore[index]


def test_unacknowledged_old_snapshot_is_replaced_by_the_newest() -> None:
    ends = Ends()
    ends.work(ends.old)
    ends.clock.advance(1.01)
    frames = ends.work(ends.new)
    assert frames[0][2][0] == 9  # type: ignore[index]
    assert frames[0][3] == 0


@pytest.mark.parametrize("away_s", [0.1, 30.0])
def test_transfer_resumes_after_a_reconnect(away_s: float) -> None:
    ends = Ends()
    first = ends.work(ends.old)
    ends.arrive(first[:2])
    ends.sender.send_chunks(set(), ends.new, 1)  # The connection broke and lost two chunks.
    ends.clock.advance(away_s)
    ends.sender.send_chunks(set(), ends.new, 1)
    rest = ends.work(ends.new)
    assert ends.work(ends.new) == []  # Nothing is resent before the timeout.
    ends.arrive(rest)
    while frames := ends.work(ends.new):
        rest += frames
        ends.arrive(frames)
    assert rest[0][2:4] == [first[0][2], 2 * DUMP_CHUNK_BYTES]
    assert [frame[3] for frame in rest] == [f[3] for f in first[2:]]
    assert ends.receiver.loading_for == "a"


def test_completed_transfer_is_followed_by_the_newest_snapshot() -> None:
    ends = Ends()
    while frames := ends.work(ends.old):
        ends.arrive(frames)
    ends.sender.send_chunks(set(), ends.new, 1)
    frames = ends.work(ends.new)
    assert (frames[0][2][0], frames[0][3]) == (9, 0)  # type: ignore[index]


def test_restarted_follower_gets_the_snapshot_from_the_start() -> None:
    ends = Ends()
    first = ends.work(ends.old)
    ends.arrive(first)
    ends.work(ends.old)
    ends.sender.handle_ack("b", ends.old.sha256, 0)
    assert [frame[3] for frame in ends.work(ends.old)] == [frame[3] for frame in first]


def test_interrupted_transfer_is_dropped_after_a_minute() -> None:
    ends = Ends()
    ends.arrive(ends.work(ends.old)[:2])
    ends.clock.advance(60.1)
    ends.sender.send_chunks(set(), ends.new, 1)
    frames = ends.work(ends.new)
    assert (frames[0][2][0], frames[0][3]) == (9, 0)  # type: ignore[index]


def test_out_of_order_chunks_are_ignored() -> None:
    ends = Ends()
    frames = ends.work(ends.new)
    ends.arrive([frames[0], frames[2], frames[0]])
    assert ends.receiver._offset == DUMP_CHUNK_BYTES
    ends.arrive(frames[1:])
    assert ends.receiver._offset == ends.receiver._size


def test_different_snapshot_must_start_at_offset_zero() -> None:
    ends = Ends()
    old = ends.work(ends.old)
    new = None
    ends.arrive(old[:1])
    ends.sender.stop()
    new = ends.work(ends.new)
    ends.arrive(new[1:2])
    assert ends.receiver._ref == ends.old
    ends.arrive(new)
    assert ends.receiver._ref == ends.new


def test_snapshots_with_the_same_index_are_not_mixed() -> None:
    """Another leader's snapshot has different bytes, so the checksum is part of its identity."""
    receiver = Ends().receiver
    assert receiver.receive("a", [9, 1, "aa", "9-1.dump", 10], 0, b"12345") == 5
    assert receiver.receive("c", [9, 1, "bb", "9-1.dump", 10], 5, b"67890") == 0
    assert receiver.receive("c", [9, 1, "bb", "9-1.dump", 10], 0, b"1234567") == 7


def test_more_bytes_than_declared_are_rejected() -> None:
    ends = Ends()
    with pytest.raises(ValueError, match="longer than its declared size"):
        ends.receiver.receive("a", [9, 1, "00", "9-1.dump", 10], 0, bytes(11))


def test_snapshot_that_was_rewritten_with_another_size_starts_over() -> None:
    receiver = Ends().receiver
    assert receiver.receive("a", [9, 1, "aa", "9-1.dump", 20], 0, bytes(15)) == 15
    assert receiver.receive("a", [9, 1, "aa", "9-1.dump", 10], 0, bytes(5)) == 5


def test_damaged_snapshot_is_replaced_at_its_index_once_the_disk_has_space() -> None:
    bench = RaftBench()
    leader = bench.start_cluster("a")
    ref = bench.write_dump("a")
    bench.disks["a"].full = True
    leader.compaction.replace_damaged_dump("bad sector")
    bench.run(1.0)
    assert leader.compaction.usable_dump is None
    assert "do not stop this node yet: bad sector" in str(leader.warnings)
    bench.disks["a"].full = False
    bench.clock.advance(60.0)
    bench.run(1.0)
    assert leader.compaction.usable_dump == ref
    assert not leader.warnings
