"""A node that says the name of a member: whether, and when, it takes that member's place."""

from __future__ import annotations

from heroctl_core.raft.elections import Timing
from heroctl_core.raft.members.membership import Candidate
from heroctl_core.raft.node import RaftNode
from tests.harness.raft_bench import RaftBench, members

MISSING_S = Timing(1.0).missing_s


def with_spare(bench: RaftBench) -> RaftNode:
    """The leader a of a, b and c, which also reaches d; d says that it is node-c."""
    leader = bench.start_cluster()
    bench.start("d", members("abc"))
    leader.candidates = {"d": Candidate("node-c", "d:1")}
    return leader


def test_a_restart_costs_no_membership() -> None:
    """Of none of the three, whoever waits for a place."""
    bench = RaftBench()
    leader = with_spare(bench)
    for _ in range(3):
        bench.stop("c")
        bench.run(MISSING_S / 2)
        bench.restart("c")
        bench.run(1.0)
    assert leader.configuration == members("abc")


def test_who_is_gone_for_long_is_replaced() -> None:
    """Not a moment before; the new node learns, and votes."""
    bench = RaftBench()
    leader = with_spare(bench)
    bench.stop("c")
    bench.run(MISSING_S - 0.5)
    assert leader.configuration == members("abc")
    bench.run(2.0)
    assert leader.configuration.voters == set("abd")
    assert leader.configuration.removed.keys() == {"c"}


def test_nobody_is_replaced_who_is_needed_for_a_quorum() -> None:
    """c is away for so long that d may have its place, and in that moment b dies: c comes back, and
    the cluster goes on."""
    bench = RaftBench()
    leader = with_spare(bench)
    bench.stop("c")
    bench.run(MISSING_S - 0.3)
    bench.stop("b")
    bench.run(0.6)
    assert leader.leading
    bench.restart("c")
    bench.run(5.0)
    assert leader.configuration == members("abc")
    written = bench.write("c", 1)
    bench.run(0.5)
    assert written.result(0)


def test_a_leader_that_slept_itself_replaces_nobody() -> None:
    """All machines were suspended: the first that answers afterwards makes no other one missing."""
    bench = RaftBench()
    leader = with_spare(bench)
    bench.clock.advance(10 * MISSING_S)
    next_index = leader.log.entries[-1][1] + 1
    bench.receive("a", "b", ["next", leader.core.term, leader.replication.seq, next_index, True])
    assert leader.leading
    assert leader.configuration == members("abc")
    bench.run(1.0)
    assert leader.configuration == members("abc")
