"""When a node writes a dump of its own."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core.raft import compaction
from heroctl_core.state.outcome import Outcome, Stamp
from tests.harness.raft_bench import RaftBench, members
from tests.harness.simulated_disk import SimulatedDumps


def test_a_dump_that_does_not_fit_is_tried_again_after_a_while(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Not in each turn, which would keep the disk full; and also when nobody writes any more."""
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
        bench.run(0.05)  # or they share one entry
    bench.run(30.0)
    assert len(begun) == 1
    assert "cannot be compacted: no space" in node.warnings[0]
    bench.disks["a"].full = False
    bench.run(40.0)
    assert (len(begun), node.warnings) == (2, [])
    assert node.log.dump is not None


def test_a_node_without_room_for_the_leaders_snapshot_says_so() -> None:
    """It stays behind for as long as that, and nobody else knows why."""
    bench = RaftBench()
    bench.start_cluster()
    for number in range(3):
        bench.write("a", number)
        bench.run(0.05, cut="c")
    bench.write_dump("a")
    node, bench.disks["c"].full = bench.nodes["c"], True
    bench.run(3.0)
    assert [text.partition(":")[0] for text in node.warnings] == [
        "the leader's Raft snapshot cannot be loaded"
    ]
    bench.disks["c"].full = False
    bench.run(3.0)
    assert node.log.dump is not None and node.warnings == []


@pytest.mark.parametrize(("dump_s", "dumps"), [(0.0, [0, 6, 10]), (0.42, [0, 6, 14])])
def test_what_takes_long_to_apply_is_soon_in_a_dump(
    monkeypatch: pytest.MonkeyPatch, dump_s: float, dumps: list[int]
) -> None:
    """After a start all since the last dump is applied again, and callers wait for that; but where
    the dump takes long, too, there are fewer of them."""
    bench = RaftBench()
    node = bench.start("a", members("a"))
    bench.elect("a")
    apply, begin = node.machine.apply, SimulatedDumps.start_write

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
        bench.run(0.05)  # or they share one entry
        dumped.append(node.log.dump.index if node.log.dump else 0)
    # After four of 0.3 s each; then, as that dump took 0.3 s, after six.
    assert sorted(set(dumped)) == dumps  # their indexes: the first write has 3


def test_a_follower_gets_the_log_behind_the_snapshot_that_it_loads(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Where much is written, a dump each second would cut it off: then it needed the next snapshot,
    and never came to an end."""
    loads: list[object] = []

    def load(dumps: SimulatedDumps, ref: object, _: object) -> None:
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
