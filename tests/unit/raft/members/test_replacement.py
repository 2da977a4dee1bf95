"""Tests for when a new node replaces the member that has its name."""

from __future__ import annotations

from heroctl_core.raft.consensus.elections import Timing
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.members.membership import Candidate
from tests.harness.in_memory.raft_bench import RaftBench, members

MISSING_S = Timing(1.0).missing_s


def with_spare(bench: RaftBench) -> RaftNode:
    """Start a, b and c, plus d, which claims the name node-c; return the leader a."""
    leader = bench.start_cluster()
    bench.start("d", members("abc"))
    leader.candidates = {"d": Candidate("node-c", "d:1")}
    return leader


def test_restarting_member_is_not_replaced() -> None:
    bench = RaftBench()
    leader = with_spare(bench)
    for _ in range(3):
        bench.stop("c")
        bench.run(MISSING_S / 2)
        bench.restart("c")
        bench.run(1.0)
    assert leader.configuration == members("abc")


def test_long_absent_member_is_replaced() -> None:
    bench = RaftBench()
    leader = with_spare(bench)
    bench.stop("c")
    bench.run(MISSING_S - 0.5)
    assert leader.configuration == members("abc")
    bench.run(2.0)
    assert leader.configuration.voters == set("abd")
    assert leader.configuration.removed.keys() == {"c"}


def test_member_needed_for_quorum_is_not_replaced() -> None:
    """Node b dies just as d could replace c. When c returns, the cluster continues."""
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


def test_suspended_leader_replaces_no_member() -> None:
    """After all machines resume, the first response must not make the others count as missing."""
    bench = RaftBench()
    leader = with_spare(bench)
    bench.clock.advance(10 * MISSING_S)
    next_index = leader.log.entries[-1][1] + 1
    bench.receive("a", "b", ["next", leader.core.term, leader.replication.seq, next_index, True])
    assert leader.leading
    assert leader.configuration == members("abc")
    bench.run(1.0)
    assert leader.configuration == members("abc")


def test_leader_that_stalls_regularly_replaces_an_absent_member() -> None:
    bench = RaftBench()
    leader = with_spare(bench)
    bench.stop("c")
    for _ in range(3):
        assert leader.configuration == members("abc")
        bench.clock.advance(MISSING_S)
        response = ["next", leader.core.term, leader.replication.seq, leader.log.last_index + 1]
        bench.receive("a", "b", [*response, True])
        bench.run(MISSING_S / 3)
    assert leader.configuration.voters == set("abd")


def lead_in_turn(bench: RaftBench, leaders: str, seconds: float) -> None:
    for letter in leaders:
        bench.nodes[letter].candidates = {"d": Candidate("node-c", "d:1")}
        bench.elect(letter)
        bench.run(seconds)
        assert bench.nodes[letter].leading


def test_silence_outlasts_elections() -> None:
    bench = RaftBench()
    node = with_spare(bench)
    bench.stop("c")
    lead_in_turn(bench, "baba", 0.4 * MISSING_S)
    assert node.configuration == members("abc")
    lead_in_turn(bench, "b", 0.4 * MISSING_S)
    assert node.configuration.voters == set("abd")


def test_contact_with_a_former_leader_restarts_the_silence() -> None:
    bench = RaftBench()
    node = with_spare(bench)
    bench.stop("c")
    bench.run(0.9 * MISSING_S)
    lead_in_turn(bench, "b", 1.0)
    bench.restart("c")
    bench.run(1.0)
    bench.stop("c")
    lead_in_turn(bench, "a", 0.9 * MISSING_S)
    assert node.configuration == members("abc")


def test_silence_towards_a_follower_does_not_count() -> None:
    """Only b cannot hear c, which keeps replicating. Then b becomes the leader."""
    bench = RaftBench()
    with_spare(bench)
    follower = bench.nodes["b"]
    ignore_frames(follower, "c")
    bench.run(2 * MISSING_S)
    lead_in_turn(bench, "b", 0.9 * MISSING_S)
    assert follower.configuration == members("abc")


def test_silence_expires_under_a_stable_leader() -> None:
    """Node c returns and replicates from b, but the former leader a cannot hear it."""
    bench = RaftBench()
    node = bench.start_cluster()
    bench.start("d", members("abc"))
    bench.stop("c")
    bench.run(MISSING_S + 1)
    bench.elect("b")
    ignore_frames(node, "c")
    bench.restart("c")
    bench.run(2 * MISSING_S + 1)
    lead_in_turn(bench, "a", 0.9 * MISSING_S)
    assert node.configuration == members("abc")


def ignore_frames(node: RaftNode, source: str) -> None:
    receive = node.receive
    node.receive = lambda sender, frame: None if sender == source else receive(sender, frame)


def test_default_name_of_its_address_replaces_a_moved_member() -> None:
    bench = RaftBench()
    leader = with_spare(bench)
    leader.candidates = {"d": Candidate("c-1", "c:1")}
    bench.stop("c")
    bench.run(MISSING_S - 0.5)
    assert leader.configuration == members("abc")
    bench.run(2.0)
    assert leader.configuration.voters == set("abd")


def test_reused_address_replaces_no_member() -> None:
    bench = RaftBench()
    leader = with_spare(bench)
    leader.candidates = {"d": Candidate("node-d", "c:1")}
    bench.stop("c")
    bench.run(MISSING_S + 2.0)
    assert leader.configuration.voters == set("abcd")
