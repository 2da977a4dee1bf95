"""Late, repeated and refused messages of an election neither elect nor disturb a node."""

from __future__ import annotations

import pytest

from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.interface import AdminOperation
from tests.harness.in_memory.raft_bench import RaftBench, append_entries, entries, members


def start_voter(bench: RaftBench, letters: str = "abc") -> RaftNode:
    """Start only node a. The test sends it the frames of the other voters."""
    node = bench.start("a", members(letters))
    for other in letters[1:]:
        node.set_connected(other, connected=True)
    return node


def expire_election_timer(bench: RaftBench) -> set[int]:
    """Return the nonces of the pre-votes that node a has requested after its timeout."""
    bench.clock.advance(2.0)
    bench.run_iteration("a")
    return {sent.frame[-1] for sent in bench.sent if sent.frame[0] == "pv"}


def test_vote_of_an_earlier_term_does_not_make_a_duplicate_count() -> None:
    bench = RaftBench()
    node = start_voter(bench, "abcde")
    bench.elect("a")
    bench.elect("a")
    for sender, term in (("b", 2), ("c", 1), ("b", 2)):
        bench.receive("a", sender, ["vote", term])
    assert not node.leading
    bench.receive("a", "c", ["vote", 2])
    assert node.leading


@pytest.mark.parametrize("frame", [["vote", 5], ["pva", 5, 1, False]], ids=["vote", "pre-vote"])
def test_candidate_adopts_the_later_term_of_a_response(frame: list[object]) -> None:
    bench = RaftBench()
    node = start_voter(bench)
    bench.elect("a")
    bench.receive("a", "b", frame)
    assert (node.core.term, node.leading) == (5, False)


def test_candidate_of_an_earlier_term_is_sent_the_current_one() -> None:
    bench = RaftBench()
    start_voter(bench)
    bench.receive("a", "b", append_entries(5))
    assert bench.receive("a", "c", ["rv", 4, 3, 9]) == [["stale", 5]]


def test_only_a_granted_pre_vote_starts_an_election() -> None:
    bench = RaftBench()
    node = start_voter(bench)
    [nonce] = expire_election_timer(bench)
    bench.receive("a", "b", ["pva", 0, nonce, False])
    assert node.core.term == 0
    bench.receive("a", "c", ["pva", 0, nonce, True])
    assert node.core.term == 1


def test_pre_votes_that_arrive_after_a_heartbeat_start_no_election() -> None:
    bench = RaftBench()
    node = start_voter(bench)
    bench.receive("a", "b", append_entries(1))
    [nonce] = expire_election_timer(bench)
    bench.receive("a", "b", append_entries(1, seq=2))
    for sender in "bc":
        bench.receive("a", sender, ["pva", 1, nonce, True])
    assert (node.core.term, node.leader_id) == (1, "b")


def test_node_that_learns_of_lost_entries_abandons_its_pre_vote() -> None:
    bench = RaftBench()
    node = start_voter(bench)
    [nonce] = expire_election_timer(bench)
    bench.receive("a", "b", ["held", 0, 9])
    bench.receive("a", "c", ["pva", 0, nonce, True])
    assert node.core.term == 0


def test_node_that_lost_entries_ignores_a_leadership_transfer() -> None:
    bench = RaftBench()
    node = start_voter(bench)
    bench.receive("a", "b", append_entries(1))
    bench.receive("a", "c", ["held", 1, 9])
    bench.receive("a", "b", ["timeout", 1])
    assert node.core.term == 1


def test_refused_candidate_does_not_postpone_the_campaign_of_a_better_one() -> None:
    bench = RaftBench()
    start_voter(bench)
    bench.receive("a", "b", append_entries(1, entries(2, 3), previous=(1, 0)))
    for term in range(2, 7):
        bench.clock.advance(0.5)
        bench.receive("a", "c", ["rv", term, 1, 2])
    assert "pv" in [sent.frame[0] for sent in bench.sent]


def test_late_request_of_a_defeated_candidate_does_not_interrupt_the_leader() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    bench.write("a", 1)
    bench.run(0.02, cut="b")
    request = leader.admin_requests.submit(AdminOperation.TRANSFER, "b")
    bench.run(0.02, cut="b")
    bench.receive("a", "c", ["rv", 1, 0, 1])
    bench.run(0.3)
    assert request.result(0)[0].member_id == "b"
