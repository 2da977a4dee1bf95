"""Tests that one wrong clock among several does not move the cluster's time."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from heroctl_core.raft.health.clocks import estimate_real_time_ms
from tests.harness.clock import ManualClock
from tests.harness.in_memory.raft_bench import RaftBench, members

HOUR_MS = 3600 * 1000
YEAR_MS = 365 * 24 * HOUR_MS
NOW_MS = 1_790_000_000_000


@dataclass
class SkewedClock:
    """The bench's clock with an offset in wall time."""

    clock: ManualClock
    ahead_ms: int = YEAR_MS

    def monotonic_s(self) -> float:
        return self.clock.monotonic_s()

    def time_ms(self) -> int:
        return self.clock.time_ms() + self.ahead_ms


@pytest.mark.parametrize(
    ("own", "others", "members", "agreed"),
    [
        (0, [], 1, 0),
        (YEAR_MS, [], 1, YEAR_MS),  # There is no other clock.
        (YEAR_MS, [0, 0], 3, 0),
        (-YEAR_MS, [0, 0], 3, 0),
        (0, [YEAR_MS, 7], 3, 0),
        (YEAR_MS, [0], 3, 0),  # The earlier one wins, because time never goes back.
        (0, [YEAR_MS], 3, 0),
        (YEAR_MS, [0], 5, YEAR_MS),  # Two of five are not a majority.
        (60_000, [0, 0], 3, 60_000),  # This is within the tolerance.
        (60_001, [0, 0], 3, 0),
    ],
)
def test_own_clock_is_used_unless_far_from_the_median(
    own: int, others: list[int], members: int, agreed: int
) -> None:
    assert (
        estimate_real_time_ms(NOW_MS + own, [NOW_MS + o for o in others], members)
        == NOW_MS + agreed
    )


@pytest.mark.parametrize("ahead_ms", [YEAR_MS, -YEAR_MS])
def test_leader_with_a_wrong_clock_uses_the_majority_time(ahead_ms: int) -> None:
    bench = RaftBench()
    for letter in "abc":
        bench.start(letter, members("abc"))
        if letter == "a":
            bench.nodes["a"].clock = SkewedClock(bench.clock, ahead_ms)
    bench.run(11)
    bench.elect("a")
    assert bench.write("a", 1)
    bench.run(0.1)
    for node in bench.nodes.values():
        assert abs(node.machine.time_ms - bench.clock.time_ms()) < 1000
        assert abs(node.clocks.get_real_time_ms() - bench.clock.time_ms()) < 1000
        reported = {member.name: member.clock_ahead_s for member in node.list_members()}
        assert reported["node-a"] == pytest.approx(ahead_ms / 1000, abs=1)
        assert reported["node-b"] == reported["node-c"] == pytest.approx(0, abs=1)


def test_corrected_clock_is_reported_without_a_restart() -> None:
    bench = RaftBench()
    bench.start_cluster()
    bench.nodes["c"].clock = SkewedClock(bench.clock)
    bench.run(11)
    assert [m.clock_ahead_s for m in bench.nodes["a"].list_members()][2] == pytest.approx(
        YEAR_MS / 1000
    )
    bench.nodes["c"].clock = bench.clock
    bench.run(11)
    assert [m.clock_ahead_s for m in bench.nodes["a"].list_members()][2] == pytest.approx(0, abs=1)
    bench.stop("c")
    assert bench.nodes["a"].list_members()[2].clock_ahead_s is None
