"""A learner never campaigns, so its log must not keep the voters from electing a leader."""

from __future__ import annotations

from heroctl_core.raft.network import frame_types
from tests.harness.in_memory.raft_bench import RaftBench, members, to_wire_form


def start_cluster_with_learner() -> RaftBench:
    """Start the leader a, the voters b and c, and the learner d."""
    bench = RaftBench()
    for letter in "abcd":
        bench.start(letter, members("abc", learners="d"))
    bench.elect("a")
    return bench


def elect_b_without_a_commit(bench: RaftBench) -> None:
    """Elect b with the vote of c. From then on, b reaches only the learner."""
    bench.nodes["b"].core.campaign()
    bench.run_iteration("b")
    while not bench.nodes["b"].leading:
        source, target, frame = bench.sent.pop(0)
        if frame[0] != frame_types.APPEND_ENTRIES:
            bench.nodes[target].receive(source, to_wire_form(frame))
            bench.run_iteration(target)
    bench.run(0.5, cut="ac")


def test_interrupted_promotion_and_a_lost_leader_still_end_with_a_leader() -> None:
    """Only a has the promotion, so it needs the learner's vote. It refuses c's shorter log."""
    bench = start_cluster_with_learner()
    written = bench.write("a", 1)
    bench.run(0.5)
    revision = written.result(0).revision
    bench.nodes["a"].leadership.append_configuration(members("abcd"))
    bench.run(0.1, cut="a")
    elect_b_without_a_commit(bench)
    bench.stop("b")

    bench.run(5.0)

    assert {node.leader_id for node in bench.nodes.values()} == {"a"}
    written = bench.write("d", 2)
    bench.run(0.5)
    assert written.result(0).revision == revision + 1


def test_learner_gets_no_entries_until_the_new_leader_has_committed() -> None:
    bench = start_cluster_with_learner()
    positions = bench.list_log_positions("d")

    elect_b_without_a_commit(bench)
    assert bench.nodes["d"].leader_id == "b"
    assert bench.list_log_positions("d") == positions

    bench.run(0.4)
    assert bench.list_log_positions("d") == [*positions, (3, 2)]
