"""Tests for leadership transfer."""

from __future__ import annotations

from concurrent.futures import Future

import pytest

from heroctl_core.errors import NotApplied, NotFound, RecoveryError
from heroctl_core.raft.interface import AdminOperation, Member
from heroctl_core.state.outcome import Applied, Outcome
from tests.harness.in_memory.raft_bench import RaftBench, members


def transfer(bench: RaftBench, letter: str, to: str = "") -> Future[tuple[Member, ...]]:
    """Request a leadership transfer through a node."""
    return bench.nodes[letter].admin_requests.submit(AdminOperation.TRANSFER, to)


def leaders(bench: RaftBench) -> list[str]:
    """Return the nodes that are leading."""
    return [letter for letter, node in bench.nodes.items() if node.leading]


@pytest.mark.parametrize("through", ["a", "b", "c"])
def test_named_voter_takes_over_without_an_election_timeout(through: str) -> None:
    bench = RaftBench()
    bench.start_cluster()
    request = transfer(bench, through, "node-c")
    bench.run(0.05)
    assert leaders(bench) == ["c"]
    [member] = request.result(0)
    assert (member.member_id, member.leads) == ("c", True)
    assert bench.nodes["c"].core.term == 2


def test_default_target_is_the_most_caught_up_voter() -> None:
    bench = RaftBench()
    bench.start_cluster()
    bench.write("a", 1)
    bench.run(0.1, cut="b")
    request = transfer(bench, "a")
    bench.run(0.1, cut="b")
    assert leaders(bench) == ["c"]
    assert request.result(0)[0].member_id == "c"


@pytest.mark.slow
def test_writes_during_transfers_are_applied_exactly_once() -> None:
    bench = RaftBench()
    bench.start_cluster()
    written: list[Future[Outcome]] = []
    for turn in range(50):
        request = transfer(bench, "abc"[turn % 3], "bca"[turn % 3])
        for _ in range(6):
            written += [bench.write(letter, len(written) + n) for n, letter in enumerate("abc")]
            bench.run(0.01)
        assert request.result(0)[0].member_id == "bca"[turn % 3]
    bench.run(1.0)
    revisions = {future.result(0) for future in written}
    assert revisions == {Applied(number + 1) for number in range(len(written))}


def test_appends_pause_until_the_target_has_caught_up() -> None:
    """Otherwise the target would never catch up under load."""
    bench = RaftBench()
    leader = bench.start_cluster()
    bench.write("a", 1)
    bench.run_iteration("a")
    last = leader.log.entries[-1][1]
    transfer(bench, "a", "b")
    bench.run_iteration("a")
    late = bench.write("a", 2)
    for _ in range(3):
        bench.run_iteration("a")
    assert leader.log.entries[-1][1] == last
    assert not [sent for sent in bench.sent if sent.frame[0] == "timeout"]
    bench.run(0.1)
    assert leaders(bench) == ["b"]
    assert late.result(0) == Applied(2)


def test_transfer_is_abandoned_after_an_election_timeout() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    request = transfer(bench, "a", "b")
    bench.run_iteration("a")
    bench.clock.advance(0.7)
    bench.run(0.05, cut="b")
    waits = bench.write("a", 1)
    bench.run(0.02, cut="b")
    assert not waits.done()
    bench.run(0.4, cut="b")
    assert leader.leading
    assert isinstance(request.exception(0), NotApplied)
    assert waits.result(0) == Applied(1)
    bench.receive("b", "a", ["timeout", leader.core.term])
    bench.run(3.0)
    assert len(leaders(bench)) == 1


def test_transfer_is_abandoned_when_the_target_dies() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    request = transfer(bench, "a", "b")
    bench.run_iteration("a")
    bench.stop("b")
    waits = bench.write("a", 1)
    bench.run(0.1)
    assert leader.leading
    assert isinstance(request.exception(0), NotApplied)
    assert waits.result(0) == Applied(1)


def test_in_flight_entries_commit_before_the_handover() -> None:
    bench = RaftBench()
    leader = bench.start_cluster("abcde")
    written = bench.write("a", 1)
    bench.run_iteration("a")
    transfer(bench, "a", "b")
    bench.run(0.1, cut="cde")
    assert leader.core.match_index("b") == leader.log.entries[-1][1]
    assert leader.leading and leader.core.term == 1
    assert bench.nodes["b"].core.term == 1
    bench.run(0.2)
    assert written.result(0) == Applied(1)
    assert leaders(bench) == ["b"]


def test_transfer_to_a_member_being_removed_fails() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    first = transfer(bench, "a", "b")
    removed = bench.nodes["a"].admin_requests.submit(AdminOperation.REMOVE, "b")
    second = transfer(bench, "a", "b")
    bench.run_iteration("a")
    bench.run(1.2, cut="b")
    assert leader.leading
    assert removed.result(0) == ()
    assert all("did not take over" in str(request.exception(0)) for request in (first, second))


def test_only_the_current_leader_can_hand_over() -> None:
    """Otherwise any peer could start elections at will."""
    bench = RaftBench()
    bench.start_cluster()
    for sender, term in (("c", 1), ("a", 0), ("a", 2)):
        bench.receive("b", sender, ["timeout", term])
        bench.run(0.05)
        assert leaders(bench) == ["a"]


def test_old_leaders_heartbeat_does_not_stop_the_takeover() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    last = leader.log.entries[-1][1]
    bench.nodes["b"].receive("a", ["timeout", 1])
    bench.nodes["b"].receive("a", ["ae", 1, leader.replication.seq + 1, last, 1, [], last])
    bench.run(0.05)
    assert leaders(bench) == ["b"]


def test_ineligible_target_is_refused() -> None:
    bench = RaftBench()
    for letter in "abc":
        bench.start(letter, members("abc", learners="d"))
    bench.elect("a")
    bench.stop("c")
    cases = {
        "node-c": (RecoveryError, "is not responding"),
        "node-d": (RecoveryError, "is a learner"),
        "nobody": (NotFound, "is not a member"),
    }
    for to, (kind, words) in cases.items():
        request = transfer(bench, "b", to)
        bench.run(0.05)
        assert type(request.exception(0)) is kind
        assert words in str(request.exception(0))
    assert leaders(bench) == ["a"]


def test_single_voter_has_no_transfer_target() -> None:
    bench = RaftBench()
    bench.start("a", members("a"))
    bench.elect("a")
    request = transfer(bench, "a")
    bench.run(0.05)
    assert "no other voter is reachable" in str(request.exception(0))
    again = transfer(bench, "a", "node-a")
    bench.run(0.05)
    assert again.result(0)[0].member_id == "a"
