"""Tests that count the frames of writes and reads. The clock moves only where a test moves it."""

from __future__ import annotations

import pytest

from heroctl_core.raft.consensus.broadcasts import ASK_ALL_DELAY_S, COMMIT_NOTICE_DELAY_S
from tests.harness.in_memory.raft_bench import RaftBench, to_wire_form


def start_idle_cluster(letters: str = "abc") -> RaftBench:
    """Start a cluster whose next periodic frames are far away."""
    bench = RaftBench()
    bench.start_cluster(letters)
    bench.clock.advance(0.25)
    bench.run(0.02)
    return bench


def exchange(bench: RaftBench, first: str, cut: str = "") -> list[str]:
    """Run node `first`, deliver all resulting frames, and return them as in "a>b ae"."""
    frames = []
    bench.run_iteration(first)
    while bench.sent:
        source, target, frame = bench.sent.pop(0)
        frames.append(f"{source}>{target} {frame[0]}")
        if target not in cut:
            assert bench.nodes[target].receive(source, to_wire_form(frame)) is None
            bench.run_iteration(target)
    return frames


def write(bench: RaftBench, through: str, number: int) -> list[str]:
    outcome = bench.write(through, number)
    frames = exchange(bench, through)
    outcome.result(0)
    return frames


def is_applied_everywhere(bench: RaftBench) -> bool:
    return len({node.core.applied_index for node in bench.nodes.values()}) == 1


REPLICATION = ["a>b ae", "a>c ae", "b>a next", "c>a next"]
NOTICES = ["a>b ae", "a>c ae"]


def test_isolated_write_is_visible_on_followers_without_delay() -> None:
    bench = start_idle_cluster()
    assert write(bench, "a", 1) == REPLICATION + NOTICES
    assert is_applied_everywhere(bench)


def test_burst_of_writes_shares_one_commit_notice() -> None:
    bench = start_idle_cluster()
    write(bench, "a", 1)
    assert write(bench, "a", 2) == write(bench, "a", 3) == REPLICATION
    bench.clock.advance(0.75 * COMMIT_NOTICE_DELAY_S)
    assert 0 < bench.nodes["a"].run_iteration() < COMMIT_NOTICE_DELAY_S
    bench.clock.advance(COMMIT_NOTICE_DELAY_S)
    assert exchange(bench, "a") == NOTICES
    assert is_applied_everywhere(bench)


def test_only_the_forwarding_follower_is_notified_during_a_burst() -> None:
    bench = start_idle_cluster()
    write(bench, "b", 1)
    assert write(bench, "c", 2) == ["c>a prop", *REPLICATION, "a>c ae"]
    assert write(bench, "a", 3) == REPLICATION


@pytest.mark.parametrize("letters", ["a", "ab", "abc", "abcde"])
def test_read_asks_only_a_majority(letters: str) -> None:
    bench = start_idle_cluster(letters)
    read = bench.nodes["a"].reads.submit()
    assert len(exchange(bench, "a")) == 2 * (len(letters) // 2)
    assert read.result(0)
    bench.clock.advance(2 * ASK_ALL_DELAY_S)
    assert exchange(bench, "a") == []


def test_silent_follower_delays_only_one_read() -> None:
    bench = start_idle_cluster()
    leader = bench.nodes["a"]
    read = leader.reads.submit()
    assert exchange(bench, "a", cut="b") == ["a>b ae"]
    assert not read.done()
    assert leader.run_iteration() == pytest.approx(ASK_ALL_DELAY_S)
    bench.clock.advance(2 * ASK_ALL_DELAY_S)
    exchange(bench, "a", cut="b")
    assert read.result(0)
    leader.reads.submit()
    assert exchange(bench, "a", cut="b") == ["a>c ae", "c>a next"]


@pytest.mark.parametrize("through", ["b", "c"])
def test_read_through_a_follower_does_not_wait_for_a_delayed_notice(through: str) -> None:
    bench = start_idle_cluster()
    write(bench, "a", 1)
    write(bench, "a", 2)
    read = bench.nodes[through].reads.submit()
    exchange(bench, through)
    assert read.result(0) == bench.nodes["a"].core.commit_index


def test_response_to_a_commit_notice_confirms_no_read() -> None:
    bench = start_idle_cluster()
    leader = bench.nodes["a"]
    read = leader.reads.submit()
    exchange(bench, "a", cut="bc")
    bench.receive("a", "b", ["next", leader.core.term, 0, leader.core.commit_index + 1, True])
    assert not read.done()
