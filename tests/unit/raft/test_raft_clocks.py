"""What time it is, as a node knows it: one wrong clock of several moves nothing, whoever leads."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from heroctl_core.raft.clocks import estimate_real_time_ms
from heroctl_core.raft.network.handshake import PROTOCOL
from tests.harness.clock import ManualClock
from tests.harness.raft_bench import RaftBench, members

HOUR_MS = 3600 * 1000
YEAR_MS = 365 * 24 * HOUR_MS
NOW_MS = 1_790_000_000_000


@dataclass
class Ahead:
    """The clock of the bench, with another idea of what day it is."""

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
        (YEAR_MS, [], 1, YEAR_MS),  # nobody knows better
        (YEAR_MS, [0, 0], 3, 0),
        (-YEAR_MS, [0, 0], 3, 0),
        (0, [YEAR_MS, 7], 3, 0),
        (YEAR_MS, [0], 3, 0),  # of two the earlier: time can catch up, and never goes back
        (0, [YEAR_MS], 3, 0),
        (YEAR_MS, [0], 5, YEAR_MS),  # two of five are no majority
        (60_000, [0, 0], 3, 60_000),  # within that its own clock is as good as any
        (60_001, [0, 0], 3, 0),
    ],
)
def test_the_real_time_is_what_most_clocks_say(
    own: int, others: list[int], members: int, agreed: int
) -> None:
    """This node's own clock, unless it is far from the middle one."""
    assert (
        estimate_real_time_ms(NOW_MS + own, [NOW_MS + o for o in others], members)
        == NOW_MS + agreed
    )


@pytest.mark.parametrize("ahead_ms", [YEAR_MS, -YEAR_MS])
def test_a_leader_whose_clock_is_wrong_counts_by_the_others(ahead_ms: int) -> None:
    """When a cluster starts cold nothing else is known; every node knows whose clock it is."""
    bench = RaftBench()
    for letter in "abc":
        bench.start(letter, members("abc"))
        if letter == "a":
            bench.nodes["a"].clock = Ahead(bench.clock, ahead_ms)
    bench.run(11)
    bench.elect("a")
    assert bench.write("a", 1)
    bench.run(0.1)
    for node in bench.nodes.values():
        assert abs(node.machine.time_ms - bench.clock.time_ms()) < 1000
        assert abs(node.clocks.get_real_time_ms() - bench.clock.time_ms()) < 1000
        told = {member.name: member.clock_ahead_s for member in node.list_members()}
        assert told["node-a"] == pytest.approx(ahead_ms / 1000, abs=1)
        assert told["node-b"] == told["node-c"] == pytest.approx(0, abs=1)


def test_a_clock_that_is_put_right_is_heard_of() -> None:
    """Within seconds, and nothing has to be restarted. What a lost node said last is not told."""
    bench = RaftBench()
    bench.start_cluster()
    bench.nodes["c"].clock = Ahead(bench.clock)
    bench.run(11)
    assert [m.clock_ahead_s for m in bench.nodes["a"].list_members()][2] == pytest.approx(
        YEAR_MS / 1000
    )
    bench.nodes["c"].clock = bench.clock
    bench.run(11)
    assert [m.clock_ahead_s for m in bench.nodes["a"].list_members()][2] == pytest.approx(0, abs=1)
    bench.stop("c")
    assert bench.nodes["a"].list_members()[2].clock_ahead_s is None


def test_a_node_of_an_older_release_is_told_no_clock() -> None:
    """It would hang up: it does not know the frame."""
    bench = RaftBench()
    bench.start_cluster()
    bench.nodes["a"].clocks.record_protocol("b", PROTOCOL - 1)
    bench.run(9)
    bench.sent.clear()
    told = set()
    for _ in range(200):
        bench.clock.advance(0.01)
        bench.run_iteration("a")
        told |= {sent.target for sent in bench.sent if sent.frame[0] == "clock"}
    assert told == {"c"}
