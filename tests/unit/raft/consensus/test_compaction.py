"""Tests for when a node writes a Raft snapshot."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core.raft.consensus import compaction
from heroctl_core.state.outcome import Outcome, Stamp
from tests.harness.in_memory.raft_bench import RaftBench, members
from tests.harness.simulation.disk import SimulatedDumps


def test_snapshot_on_a_full_disk_is_retried_after_a_delay(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Retrying in every iteration would keep the disk full."""
    begun: list[object] = []
    begin = SimulatedDumps.start_write

    def counted(dumps: SimulatedDumps, *given: Any) -> None:
        begun.append(given)
        begin(dumps, *given)

    monkeypatch.setattr(SimulatedDumps, "start_write", counted)
    monkeypatch.setattr(compaction, "DUMP_AFTER_ENTRIES", 3)
    bench = RaftBench()
    node = bench.start("a", members("a"))
    bench.disks["a"].full = True
    bench.elect("a")
    for number in range(5):
        bench.write("a", number)
        bench.run(0.05)  # Otherwise the writes share one entry.
    bench.run(30.0)
    assert len(begun) == 1
    assert "cannot be compacted: no space" in node.warnings[0]
    bench.disks["a"].full = False
    bench.run(40.0)
    assert (len(begun), node.warnings) == (2, [])
    assert node.log.dump is not None


def test_follower_without_space_for_a_snapshot_warns() -> None:
    bench = RaftBench()
    bench.start_cluster()
    for number in range(3):
        bench.write("a", number)
        bench.run(0.05, cut="c")
    bench.write_dump("a")
    node = bench.nodes["c"]
    bench.disks["c"].full = True
    bench.run(3.0)
    assert [text.partition(":")[0] for text in node.warnings] == [
        "the leader's Raft snapshot cannot be loaded"
    ]
    bench.disks["c"].full = False
    bench.run(3.0)
    assert node.log.dump is not None and node.warnings == []


@pytest.mark.parametrize(("dump_s", "dumps"), [(0.0, [0, 6, 10]), (0.42, [0, 6, 14])])
def test_slow_applies_trigger_snapshots_unless_those_are_slow_too(
    monkeypatch: pytest.MonkeyPatch, dump_s: float, dumps: list[int]
) -> None:
    """A restart replays everything since the last snapshot while callers wait."""
    bench = RaftBench()
    node = bench.start("a", members("a"))
    bench.elect("a")
    apply = node.machine.apply
    begin = SimulatedDumps.start_write

    def slow(command: bytes, stamp: Stamp) -> Outcome:
        bench.clock.advance(0.3)
        return apply(command, stamp)

    def dump(dumps: SimulatedDumps, *given: Any) -> None:
        begin(dumps, *given)
        bench.clock.advance(dump_s)

    node.machine.apply = slow  # type: ignore[method-assign]
    monkeypatch.setattr(SimulatedDumps, "start_write", dump)
    dumped = []
    for number in range(14):
        bench.write("a", number)
        bench.run(0.05)  # Otherwise the writes share one entry.
        dumped.append(node.log.dump.index if node.log.dump else 0)
    # A snapshot is due after four applies of 0.3 s, and after six if the snapshot is slow.
    assert sorted(set(dumped)) == dumps  # These are log indexes; the first write has 3.


def test_leader_keeps_its_log_while_a_follower_loads_a_snapshot(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise a follower under heavy writes would need one snapshot after another."""
    loads: list[object] = []

    def load(dumps: SimulatedDumps, ref: object, _: object, machine: object) -> None:
        assert machine is bench.nodes["c"].machine  # The loader reuses its equal rows.
        loads.append(ref)
        dumps._loading = (300, ref)  # type: ignore[assignment]

    bench = RaftBench()
    leader = bench.start_cluster()
    apply = leader.machine.apply

    def slow(command: bytes, stamp: Stamp) -> Outcome:
        bench.clock.advance(0.3)
        return apply(command, stamp)

    leader.machine.apply = slow  # type: ignore[method-assign]
    monkeypatch.setattr(SimulatedDumps, "start_load", load)
    bench.run(5.0, cut="c")  # The leader now considers c to be down.
    for number in range(8):
        bench.write("a", number)
        bench.run(0.05, cut="c")
    assert leader.log.dump is not None
    bench.run(0.5)
    assert len(loads) == 1
    for number in range(8, 28):
        bench.write("a", number)
        bench.run(0.05)
    bench.run(5.0)
    assert len(loads) == 1
    assert bench.nodes["c"].core.applied_index == leader.core.applied_index
