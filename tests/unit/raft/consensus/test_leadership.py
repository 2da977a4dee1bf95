"""Tests for group commit, which decides when a leader appends its next entry."""

from __future__ import annotations

from concurrent.futures import Future

import pytest

from heroctl_core.raft.consensus.leadership import (
    CALLERS_AWAITED_MAX,
    CALLERS_WAIT_S,
    COMMIT_WAIT_S,
    PAUSE_AFTER_MISS_S,
    BatchDelay,
    GroupCommit,
)
from heroctl_core.state.outcome import Outcome
from tests.harness.in_memory.raft_bench import RaftBench

MOST = 512


def test_lone_write_is_sent_immediately() -> None:
    grouping = GroupCommit(MOST)
    assert grouping.get_delay(5.0, 1, in_flight=False) is None
    grouping.on_batch_sent()
    grouping.record_answered_callers(5.1, 1, 0)
    assert grouping.get_delay(5.1, 1, in_flight=False) is None


def test_write_waits_for_in_flight_commit_timeout_or_full_batch() -> None:
    grouping = GroupCommit(MOST)
    assert grouping.get_delay(5.0, 1, in_flight=True) == BatchDelay(5.0 + COMMIT_WAIT_S, MOST)
    assert grouping.get_delay(5.0, MOST, in_flight=True) is None
    assert grouping.get_delay(5.0 + COMMIT_WAIT_S / 2, 7, in_flight=False) is None
    assert grouping.get_delay(5.0 + COMMIT_WAIT_S, 7, in_flight=True) is None
    grouping.on_batch_sent()
    late = 5.0 + COMMIT_WAIT_S
    assert grouping.get_delay(late, 1, in_flight=True) == BatchDelay(late + COMMIT_WAIT_S, MOST)


def test_batch_waits_for_callers_that_were_just_answered() -> None:
    grouping = GroupCommit(MOST)
    grouping.record_answered_callers(5.0, 10, 6)
    assert grouping.get_delay(5.0, 6, in_flight=False) == BatchDelay(5.0 + CALLERS_WAIT_S, 16)
    assert grouping.get_delay(5.0, 15, in_flight=False) == BatchDelay(5.0 + CALLERS_WAIT_S, 16)
    assert grouping.get_delay(5.0, 16, in_flight=False) is None


def test_number_of_awaited_callers_is_capped() -> None:
    """The disk is idle while the leader waits."""
    grouping = GroupCommit(MOST)
    grouping.record_answered_callers(5.0, 10 * CALLERS_AWAITED_MAX, 0)
    assert grouping.get_delay(5.0, CALLERS_AWAITED_MAX - 1, in_flight=False) == BatchDelay(
        5.0 + CALLERS_WAIT_S, CALLERS_AWAITED_MAX
    )
    assert grouping.get_delay(5.0, CALLERS_AWAITED_MAX, in_flight=False) is None


def test_waiting_pauses_after_callers_fail_to_return() -> None:
    grouping = GroupCommit(MOST)
    grouping.record_answered_callers(5.0, 10, 6)
    late = 5.0 + CALLERS_WAIT_S
    assert grouping.get_delay(late, 6, in_flight=False) is None
    grouping.on_batch_sent()
    grouping.record_answered_callers(late + PAUSE_AFTER_MISS_S * 0.9, 10, 6)
    assert grouping.get_delay(late + PAUSE_AFTER_MISS_S * 0.9, 6, in_flight=False) is None
    grouping.on_batch_sent()
    again = late + PAUSE_AFTER_MISS_S
    grouping.record_answered_callers(again, 10, 6)
    assert grouping.get_delay(again, 6, in_flight=False) == BatchDelay(again + CALLERS_WAIT_S, 16)


def test_total_delay_is_bounded_by_both_waits() -> None:
    grouping = GroupCommit(MOST)
    end_s = 5.0 + COMMIT_WAIT_S + CALLERS_WAIT_S
    for step in range(200):
        now = 5.0 + step * CALLERS_WAIT_S / 10
        grouping.record_answered_callers(now, 5, 1)
        hold = grouping.get_delay(now, 1, in_flight=True)
        assert (hold is None) == (now >= end_s), now
        if hold is None:
            break
        assert hold.until_s <= end_s
    assert hold is None


def test_group_commit_state_is_reset_in_a_new_term() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    before = leader.leadership._group_commit
    bench.elect("b")
    bench.elect("a")
    assert leader.leading
    assert leader.leadership._group_commit is not before


def test_concurrent_writes_share_an_entry() -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    before = leader.log.entries[-1][1]
    first = bench.write("a", 1)
    bench.run_iteration("a")
    later: list[Future[Outcome]] = []
    for number in (2, 3, 4):
        later.append(bench.write("a", number))
        bench.run_iteration("a")
    assert leader.log.entries[-1][1] == before + 1
    bench.deliver()
    assert first.done()
    bench.clock.advance(CALLERS_WAIT_S)
    bench.run_iteration("a")
    bench.deliver()
    assert all(future.done() for future in later)
    assert leader.log.entries[-1][1] == before + 2


@pytest.mark.parametrize("letters", ["a", "abc"])
def test_leader_wakes_when_the_batch_delay_ends(letters: str) -> None:
    bench = RaftBench()
    leader = bench.start_cluster(letters)
    bench.write("a", 1)
    bench.run_iteration("a")
    future = bench.write("a", 2)
    slept_s = leader.run_iteration()
    assert slept_s == (0.0 if letters == "a" else pytest.approx(COMMIT_WAIT_S))
    bench.clock.advance(slept_s)
    entries = leader.log.entries[-1][1]
    bench.run_iteration("a")
    assert future.done() if letters == "a" else leader.log.entries[-1][1] == entries + 1


def test_callers_get_priority_only_when_nothing_is_in_flight() -> None:
    """Otherwise the next response from a peer may commit an entry and must not be delayed."""
    bench = RaftBench()
    leader = bench.start_cluster()
    bench.write("a", 1)
    bench.run_iteration("a")
    bench.write("a", 2)
    bench.run_iteration("a")
    bench.clock.advance(COMMIT_WAIT_S)
    bench.run_iteration("a")
    first, second = (sent.frame for sent in bench.sent if sent.target == "b")
    bench.sent.clear()
    (answer,) = bench.receive("b", "a", first)
    bench.receive("a", "b", answer)
    assert leader.core.commit_index == leader.log.entries[-1][1] - 1
    assert not leader.awaits_callers
    (answer,) = bench.receive("b", "a", second)
    bench.receive("a", "b", answer)
    assert leader.core.commit_index == leader.log.entries[-1][1]
    assert leader.awaits_callers
