"""Tests for the decision whether a member has enough state to answer stale reads."""

from __future__ import annotations

import pytest

from heroctl_core.raft.consensus import core_callbacks
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.members.membership import Candidate
from heroctl_core.state.envelope import SCHEMA
from tests.harness.in_memory.raft_bench import RaftBench, append_entries, members

WRITES = 5


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> RaftBench:
    """Return a cluster with some writes, whose nodes apply one entry per iteration."""
    monkeypatch.setattr(core_callbacks, "APPLY_SLICE_S", -1.0)
    bench = RaftBench()
    bench.start_cluster()
    for number in range(WRITES):
        bench.write("a", number)
        bench.run(0.2)
    return bench


def restart_alone(bench: RaftBench, letter: str) -> RaftNode:
    """Stop every node cleanly, and start only one again."""
    bench.logs[letter].sync_commit()
    for each in list(bench.nodes):
        bench.stop(each)
    bench.sent.clear()
    return bench.restart(letter)


def start_joining(bench: RaftBench) -> RaftNode:
    """Start the empty node d, which the leader then adds."""
    node = bench.start("d", members("abc"))
    bench.nodes["a"].candidates["d"] = Candidate("node-d", "d:1")
    bench.nodes["a"].schemas["d"] = SCHEMA
    return node


def test_founder_is_complete_from_the_start() -> None:
    assert not RaftBench().start("a", members("abc")).machine.is_incomplete


@pytest.mark.parametrize("is_suspended", [False, True])
def test_restarted_node_is_incomplete_only_while_it_replays(
    bench: RaftBench, is_suspended: bool
) -> None:
    node = restart_alone(bench, "b")
    if is_suspended:
        node.suspend("a test")
    refused_revisions = set()
    for _ in range(4 * WRITES):
        if node.machine.is_incomplete:
            assert node.completeness.is_replaying
            refused_revisions.add(node.machine.revision)
        bench.run_iteration("b")
    assert refused_revisions >= set(range(WRITES))
    assert node.machine.revision == WRITES
    assert not node.machine.is_incomplete and not node.completeness.is_replaying


def test_replay_can_be_finished_at_once(bench: RaftBench) -> None:
    node = restart_alone(bench, "b")
    node.finish_replay()
    assert node.machine.revision == WRITES and not node.machine.is_incomplete


@pytest.mark.parametrize("needs_snapshot", [False, True])
def test_joining_node_is_incomplete_until_it_has_every_earlier_write(
    bench: RaftBench, needs_snapshot: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if needs_snapshot:
        bench.write_dump("a")
    bench.write("a", WRITES)
    bench.run(0.2)
    node = start_joining(bench)
    run_iteration = node.run_iteration
    served_revisions = set()

    def run_and_record() -> float:
        wait_s = run_iteration()
        if not node.machine.is_incomplete:
            served_revisions.add(node.machine.revision)
        return wait_s

    monkeypatch.setattr(node, "run_iteration", run_and_record)
    assert node.machine.is_incomplete and not node.completeness.is_replaying
    bench.run(2.0)
    assert (node.log.dump is not None) == needs_snapshot
    assert served_revisions == {WRITES + 1}


def test_state_is_complete_before_a_read_barrier_ends(bench: RaftBench) -> None:
    """The HTTP server follows a barrier with a stale read, and so does a program after `open`."""
    node = restart_alone(bench, "b")
    was_incomplete = []
    node.reads.submit().add_done_callback(
        lambda _: was_incomplete.append(node.machine.is_incomplete)
    )
    node.reads.drain_inbox()
    number = node.reads.start_read_index_request()
    assert number is not None
    node.reads.handle_read_index_response(number, node.core.commit_index)
    bench.run(1.0)
    assert was_incomplete == [False]


def test_restart_in_the_middle_of_a_join_stays_incomplete(bench: RaftBench) -> None:
    leader = bench.nodes["a"]
    bench.start("d", members("abc"))
    first, *batch = leader.log.entries[:-1]
    frame = append_entries(
        leader.core.term, batch, previous=first[1:], commit=leader.core.commit_index
    )
    bench.receive("d", "a", frame)
    node = restart_alone(bench, "d")
    bench.run(1.0)
    assert 0 < node.machine.revision < WRITES
    assert node.machine.is_incomplete
    assert not node.completeness.is_replaying  # `open` must not wait for other members.


def test_node_that_has_joined_needs_no_other_member_after_a_restart(bench: RaftBench) -> None:
    start_joining(bench)
    bench.run(2.0)
    node = restart_alone(bench, "d")
    bench.run(1.0)
    assert node.machine.revision == WRITES and not node.machine.is_incomplete
