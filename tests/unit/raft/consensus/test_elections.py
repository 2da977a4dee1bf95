"""Tests for election timeouts, pre-votes and voting after a loss of log entries."""

from __future__ import annotations

import random

import pytest

from heroctl_core.errors import OutcomeUnknown, ReadOnly
from heroctl_core.raft.consensus.elections import ELECTION_TIMEOUTS_MAX, Elections
from heroctl_core.raft.consensus.votes import is_log_up_to_date, may_participate
from tests.harness.clock import ManualClock
from tests.harness.in_memory.raft_bench import RaftBench, append_entries, entries, members


def start_elections() -> tuple[Elections, ManualClock]:
    """Return started election state with a one-second timeout, and its clock."""
    clock = ManualClock()
    election_state = Elections(clock, random.Random(1), 1.0)
    election_state.start(alone=False)
    return election_state, clock


def test_single_voter_campaigns_immediately() -> None:
    clock = ManualClock()
    alone = Elections(clock, random.Random(1), 1.0)
    assert not alone.has_timed_out()
    alone.start(alone=True)
    assert alone.has_timed_out()


def test_leader_contact_defers_the_deadline_one_to_two_timeouts() -> None:
    election_state, clock = start_elections()
    deadlines = set()
    for _ in range(50):
        election_state.record_leader_contact()
        deadlines.add(election_state.deadline_s)
    assert 1.0 <= min(deadlines) < 1.1
    assert 1.9 < max(deadlines) <= 2.0
    clock.advance(0.999)
    assert election_state.has_recent_leader_contact()
    assert not election_state.has_timed_out()
    clock.advance(0.001)
    assert not election_state.has_recent_leader_contact()


def test_leader_disconnect_shortens_the_timeout() -> None:
    election_state, clock = start_elections()
    election_state.record_leader_contact()
    election_state.on_leader_disconnected()
    assert not election_state.has_recent_leader_contact()
    clock.advance(0.31)
    assert election_state.has_timed_out()


@pytest.mark.parametrize(
    ("letters", "behind", "successor", "within_s"),
    [("abc", "", "b", 0.03), ("abc", "b", "c", 0.17), ("abcde", "bc", "d", 0.17)],
)
def test_followers_of_a_crashed_leader_campaign_in_order(
    letters: str, behind: str, successor: str, within_s: float
) -> None:
    bench = RaftBench()
    term = bench.start_cluster(letters).core.term
    bench.write("a", 1)
    bench.run(0.02, cut=behind)
    bench.stop("a")
    for node in bench.nodes.values():
        node.on_peer_disconnected("a")
    bench.run(within_s)
    assert bench.nodes[successor].leading
    assert bench.nodes[successor].core.term == term + 1


def test_pre_vote_needs_a_majority_of_distinct_voters() -> None:
    election_state, _ = start_elections()
    _, nonce = election_state.start_pre_vote("a", 3)
    voters = members("abcde")
    assert not election_state.count_pre_vote(voters, "b", 3, nonce)
    assert not election_state.count_pre_vote(voters, "b", 3, nonce)
    assert election_state.count_pre_vote(voters, "c", 3, nonce)
    assert not election_state.count_pre_vote(voters, "d", 3, nonce)  # It campaigns only once.


@pytest.mark.parametrize("wrong", ["nonce", "term", "leader"])
def test_grant_is_ignored_after_nonce_term_or_leader_changes(wrong: str) -> None:
    election_state, _ = start_elections()
    proposed, nonce = election_state.start_pre_vote("a", 3)
    assert proposed == 4
    if wrong == "leader":
        election_state.record_leader_contact()
    term = 4 if wrong == "term" else 3
    nonce += wrong == "nonce"
    assert not election_state.count_pre_vote(members("abc"), "b", term, nonce)


@pytest.mark.parametrize(
    ("theirs", "good"), [((2, 9), True), ((2, 8), False), ((3, 1), True), ((1, 99), False)]
)
def test_log_comparison_uses_term_then_index(theirs: tuple[int, int], good: bool) -> None:
    """See section 5.4.1 of the Raft paper. The local log ends at term 2, index 9."""
    assert is_log_up_to_date(theirs, (2, 9)) is good


def pre_vote(bench: RaftBench, letter: str, *, term: int, last: tuple[int, int]) -> bool:
    """Return whether a node grants node c a pre-vote."""
    [[kind, _, nonce, granted]] = bench.receive(letter, "c", ["pv", term, *last, 7])
    assert (kind, nonce) == ("pva", 7)
    return bool(granted)


def test_pre_vote_is_granted_without_a_leader_and_changes_nothing() -> None:
    bench = RaftBench()
    node = bench.start("b", members("abc"))
    assert pre_vote(bench, "b", term=1, last=(0, 1))
    assert not pre_vote(bench, "b", term=0, last=(0, 1))
    assert not pre_vote(bench, "b", term=1, last=(0, 0))
    assert (node.core.term, node.log.vote) == (0, None)


def test_pre_vote_is_refused_after_recent_leader_contact() -> None:
    bench = RaftBench()
    bench.start("b", members("abc"))
    bench.receive("b", "a", append_entries(1))
    bench.clock.advance(0.99)
    assert not pre_vote(bench, "b", term=2, last=(9, 9))
    bench.clock.advance(0.01)
    assert pre_vote(bench, "b", term=2, last=(9, 9))


def test_leader_with_quorum_refuses_pre_votes() -> None:
    bench = RaftBench()
    bench.start_cluster()
    assert not pre_vote(bench, "a", term=9, last=(9, 9))


def test_partitioned_node_does_not_disrupt_the_leader() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    bench.run(5.0, cut="c")
    assert bench.nodes["c"].core.term == 1
    bench.run(1.0)
    assert leader.leading
    assert leader.core.term == 1


def test_higher_term_from_a_failed_election_is_adopted() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    bench.elect("c", cut="ab")  # It campaigns while isolated.
    assert bench.nodes["c"].core.term == 2
    bench.run(3.0)
    led = [node for node in bench.nodes.values() if node.leading]
    assert len(led) == 1
    assert {node.core.term for node in bench.nodes.values()} == {led[0].core.term}
    assert leader.core.term > 1


def test_new_leader_is_elected_when_the_old_one_dies() -> None:
    bench = RaftBench()
    bench.start_cluster()
    bench.stop("a")
    bench.run(3.0)
    assert [node.leading for node in bench.nodes.values()].count(True) == 1
    assert len({node.leader_id for node in bench.nodes.values()}) == 1


def test_leader_without_a_majority_steps_down() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    bench.run(1.2, cut="bc")
    assert not leader.leading
    assert not leader.has_quorum()
    assert leader.core.term == 1


def test_learner_never_campaigns() -> None:
    bench = RaftBench()
    node = bench.start("d", members("abc", learners="d"))
    bench.run(5.0)
    assert (node.core.term, node.leading) == (0, False)


def test_node_does_not_vote_before_its_startup_check() -> None:
    bench = RaftBench()
    node = bench.start("b", members("abc"))
    node.may_vote = False
    assert not pre_vote(bench, "b", term=1, last=(9, 9))
    assert bench.receive("b", "c", ["rv", 1, 9, 9]) == []


def test_leader_without_a_majority_stops_appending() -> None:
    """A later write is refused. One that was already appended has an unknown outcome."""
    bench = RaftBench()
    leader = bench.start_cluster()
    under_way = bench.write("a", 1)
    bench.run(0.75, cut="bc")
    assert leader.leading
    assert not under_way.done()
    bench.clock.advance(0.3)
    last = leader.log.entries[-1][1]
    late = bench.write("a", 2)
    bench.run_iteration("a")
    assert not leader.leading
    assert leader.log.entries[-1][1] == last
    bench.run(0.2, cut="bc")
    assert isinstance(under_way.exception(0), OutcomeUnknown)
    assert isinstance(late.exception(0), ReadOnly)


def test_false_data_loss_suspicion_ends_after_catching_up() -> None:
    """The node abstains, with a warning, until it has what the leader committed in its term."""
    bench = RaftBench()
    leader = bench.start_cluster()
    node = bench.nodes["b"]
    bench.receive("b", "c", ["held", 1, 2**40])
    assert not may_participate(node)
    [warning] = node.warnings
    assert (
        f"this node had acknowledged index {2**40}: its data directory is an older copy" in warning
    )
    bench.write("a", 1)
    bench.run(0.2)
    assert leader.core.commit_index == node.core.commit_index
    assert may_participate(node) and not node.warnings


def test_non_member_cannot_cause_data_loss_suspicion() -> None:
    bench = RaftBench()
    bench.start_cluster()
    bench.receive("b", "f", ["held", 1, 2**40])
    assert may_participate(bench.nodes["b"])


def test_leader_of_an_earlier_term_does_not_end_suspicion() -> None:
    """The newer term may have committed the entries that this node lost."""
    bench = RaftBench()
    bench.start_cluster()
    node = bench.nodes["b"]
    bench.receive("b", "c", ["held", 5, 2**40])
    assert node.core.term == 5
    bench.receive("b", "a", append_entries(1, previous=(2, 1), commit=2, seq=99))
    assert not may_participate(node)


def test_suspicion_lasts_until_the_leader_commits_in_its_term() -> None:
    """The leader's commit index may predate the lost entry."""
    bench = RaftBench()
    node = bench.start("b", members("abc"))
    bench.receive("b", "c", ["held", 2, 3])
    bench.receive("b", "a", append_entries(2, entries(2, 2), previous=(1, 0), commit=2))
    assert not may_participate(node)


def test_voters_that_cannot_elect_a_leader_report_no_quorum() -> None:
    """One of three voters is down, and another lost acknowledged entries and abstains."""
    bench = RaftBench()
    bench.start_cluster()
    older = bench.logs["b"].crash()
    written = [bench.write("a", number) for number in range(3)]
    bench.run(0.5)
    assert all(write.done() for write in written)
    bench.stop("b")
    bench.stop("c")
    bench.run(2.0)
    bench.restart("b", older)
    bench.run(3.0)
    assert bench.nodes["a"].has_quorum()  # An election may take this long.
    bench.run(9.0)
    assert not any(node.has_quorum() or node.leader_id for node in bench.nodes.values())
    assert "to see why it does not vote" in str(bench.nodes["a"].warnings)
    refused = bench.write("a", 4)
    bench.run(0.2)
    with pytest.raises(ReadOnly, match="the reachable voters cannot elect a leader"):
        refused.result(0)
    bench.restart("c")
    bench.run(5.0)
    assert all(node.has_quorum() and node.leader_id for node in bench.nodes.values())
    assert not any(node.warnings for node in bench.nodes.values())


@pytest.mark.parametrize("state", ["outsider", "learner", "lost entries", "no quorum"])
def test_waiting_member_sleeps_after_its_election_timeout(state: str) -> None:
    configurations = {"outsider": members("bc"), "learner": members("bc", learners="a")}
    bench = RaftBench()
    node = bench.start("a", configurations.get(state, members("abc")))
    if state == "lost entries":
        node.lost_below = 10
    bench.clock.advance(3.0)
    assert node.run_iteration() > 0


def test_stall_does_not_delay_the_election_after_the_leader_disconnected() -> None:
    election_state, clock = start_elections()
    election_state.record_leader_contact()
    election_state.on_leader_disconnected()
    clock.advance(0.5)
    election_state.excuse_silence(0.5, max_s=5.0)
    assert election_state.has_timed_out()


def test_stall_does_not_excuse_a_leader_that_was_already_overdue() -> None:
    election_state, clock = start_elections()
    election_state.record_leader_contact()
    clock.advance(4.0)
    election_state.excuse_silence(3.0, max_s=5.0)
    assert election_state.has_timed_out()


def test_healthy_cluster_never_warns_of_a_stalled_election() -> None:
    bench = RaftBench()
    bench.start_cluster()
    for _ in range(2 * ELECTION_TIMEOUTS_MAX):
        bench.clock.advance(0.5)
        bench.run(0.01)
    assert [node.warnings for node in bench.nodes.values()] == [[], [], []]


def test_node_that_may_not_vote_does_not_warn_of_a_stalled_election() -> None:
    bench = RaftBench()
    node = bench.start("a", members("a"))
    node.suspend("a restore has replaced its generation")
    bench.clock.advance(ELECTION_TIMEOUTS_MAX + 1)
    assert node.warnings == []


def test_write_that_could_not_be_forwarded_is_known_not_to_be_applied() -> None:
    bench = RaftBench()
    bench.start_cluster()
    bench.stop("a")
    bench.stop("c")
    write = bench.write("b", 1)
    bench.run(1.5)
    assert isinstance(write.exception(0), ReadOnly)
