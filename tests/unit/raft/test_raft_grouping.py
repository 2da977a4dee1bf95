"""When a leader composes its next entry: what waits for what, and that no wait is long."""

from __future__ import annotations

from concurrent.futures import Future

import pytest

from heroctl_core.raft.leadership import (
    CALLERS_AWAITED_MAX,
    CALLERS_WAIT_S,
    COMMIT_WAIT_S,
    PAUSE_AFTER_MISS_S,
    BatchDelay,
    GroupCommit,
)
from heroctl_core.state.outcome import Outcome
from tests.harness.raft_bench import RaftBench

MOST = 512


def test_a_write_that_comes_alone_leaves_at_once() -> None:
    """Also the next one of the only caller, and any when nothing is under way."""
    grouping = GroupCommit(MOST)
    assert grouping.get_delay(5.0, 1, in_flight=False) is None
    grouping.on_batch_sent()
    grouping.record_answered_callers(5.1, 1, 0)
    assert grouping.get_delay(5.1, 1, in_flight=False) is None


def test_what_comes_while_an_entry_is_under_way_waits_for_its_commit() -> None:
    """Until the commit, or a millisecond, or until there are enough for a whole entry."""
    grouping = GroupCommit(MOST)
    assert grouping.get_delay(5.0, 1, in_flight=True) == BatchDelay(5.0 + COMMIT_WAIT_S, MOST)
    assert grouping.get_delay(5.0, MOST, in_flight=True) is None
    assert grouping.get_delay(5.0 + COMMIT_WAIT_S / 2, 7, in_flight=False) is None
    assert grouping.get_delay(5.0 + COMMIT_WAIT_S, 7, in_flight=True) is None
    grouping.on_batch_sent()
    late = 5.0 + COMMIT_WAIT_S
    assert grouping.get_delay(late, 1, in_flight=True) == BatchDelay(late + COMMIT_WAIT_S, MOST)


def test_callers_that_were_answered_may_come_back_first() -> None:
    """Those that waited meanwhile leave together with them."""
    grouping = GroupCommit(MOST)
    grouping.record_answered_callers(5.0, 10, 6)
    assert grouping.get_delay(5.0, 6, in_flight=False) == BatchDelay(5.0 + CALLERS_WAIT_S, 16)
    assert grouping.get_delay(5.0, 15, in_flight=False) == BatchDelay(5.0 + CALLERS_WAIT_S, 16)
    assert grouping.get_delay(5.0, 16, in_flight=False) is None


def test_nobody_waits_for_more_than_enough() -> None:
    """A disk that waits for the last of many callers does nothing."""
    grouping = GroupCommit(MOST)
    grouping.record_answered_callers(5.0, 10 * CALLERS_AWAITED_MAX, 0)
    assert grouping.get_delay(5.0, CALLERS_AWAITED_MAX - 1, in_flight=False) == BatchDelay(
        5.0 + CALLERS_WAIT_S, CALLERS_AWAITED_MAX
    )
    assert grouping.get_delay(5.0, CALLERS_AWAITED_MAX, in_flight=False) is None


def test_callers_that_do_not_come_back_are_left_alone_for_a_while() -> None:
    """A service whose callers write once in a while pays the wait once in a while."""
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


def test_no_write_waits_longer_than_both_waits_together() -> None:
    """Commits come one behind the other, and whoever they answer does not come back."""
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


def test_a_leader_that_leads_again_begins_anew() -> None:
    """What waited in an earlier term is no reason to wait, or not to, in this one."""
    bench = RaftBench()
    leader = bench.start_cluster()
    before = leader.leadership._group_commit
    bench.elect("b")
    bench.elect("a")
    assert leader.leading
    assert leader.leadership._group_commit is not before


def test_writes_under_way_together_share_entries() -> None:
    """A cluster: three writes while the first is under way are one entry, when it is committed."""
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
def test_a_leader_sleeps_no_longer_than_what_waits(letters: str) -> None:
    """A lone voter never waits; among several the next turn comes when the wait is over."""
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


def test_callers_are_awaited_alone_only_when_nothing_is_under_way() -> None:
    """The next answer may commit an entry: the network cannot wait for callers then."""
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
