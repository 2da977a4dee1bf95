"""Tests that a stale read never understates its age."""

from __future__ import annotations

import math
from dataclasses import replace

import pytest

from heroctl_core.raft.health.freshness import AGE_TOLERANCE_S, Freshness
from heroctl_core.raft.health.status import StatusSample, compute_staleness_s
from heroctl_core.raft.interface import Mode
from heroctl_core.raft.network import frame_types
from tests.harness.in_memory.raft_bench import RaftBench, append_entries


def test_age_is_infinite_before_any_leader_contact() -> None:
    assert Freshness().current_at_s == -math.inf


def test_leader_commit_counts_only_once_it_is_applied() -> None:
    fresh = Freshness()
    fresh.record_leader_commit(2, 10, 5.0)
    fresh.record_applied_index(9, 2)
    assert fresh.current_at_s == -math.inf
    fresh.record_leader_commit(2, 20, 8.0)  # The first reported index is still the one to wait for.
    fresh.record_applied_index(10, 2)
    assert fresh.current_at_s == 5.0


def test_new_leader_counts_only_after_an_entry_of_its_term() -> None:
    """Until then its commit index may lag behind acknowledged writes."""
    fresh = Freshness()
    fresh.record_leader_commit(3, 10, 5.0)
    fresh.record_applied_index(11, 2)
    assert fresh.current_at_s == -math.inf
    fresh.record_applied_index(12, 3)
    assert fresh.current_at_s == 5.0


def test_returning_node_is_stale_until_it_catches_up() -> None:
    bench = RaftBench()
    bench.start_cluster()
    written = bench.write("a", 1)
    bench.run(3.0, cut="c")
    away = bench.nodes["c"]
    assert written.done()
    assert compute_staleness_s(bench.nodes["a"], bench.clock.monotonic_s()) == 0.0
    last = bench.list_log_positions("a")[-1]
    commit_index = bench.nodes["a"].core.commit_index
    frame = append_entries(bench.nodes["a"].core.term, previous=last, commit=commit_index, seq=99)
    bench.receive("c", "a", frame)  # This is the next heartbeat.
    assert away.elections.seconds_since_leader_contact() == 0.0
    assert compute_staleness_s(away, bench.clock.monotonic_s()) >= 3.0
    bench.run(1.0)
    assert compute_staleness_s(away, bench.clock.monotonic_s()) < 0.3


def measure_age_s(bench: RaftBench, letter: str) -> float:
    return compute_staleness_s(bench.nodes[letter], bench.clock.monotonic_s())


@pytest.mark.parametrize("paused", ["a", "c"], ids=["leader", "follower"])
def test_messages_that_waited_for_a_paused_node_do_not_make_it_current(paused: str) -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    bench.run(2.0)
    term = leader.core.term
    last = bench.list_log_positions("a")[-1]
    seq = leader.replication.seq
    sender, frame = {
        "a": ("b", [frame_types.APPEND_RESPONSE, term, seq, last[0] + 1, True]),
        "c": ("a", append_entries(term, previous=last, commit=last[0], seq=seq)),
    }[paused]
    node = bench.nodes.pop(paused)
    bench.run(5.0)
    written = bench.write("b", 1)
    bench.run(10.0)
    assert written.result(0)
    bench.nodes[paused] = node
    bench.receive(paused, sender, frame)
    assert node.machine.revision < bench.nodes["b"].machine.revision
    assert measure_age_s(bench, paused) >= 15.0 - AGE_TOLERANCE_S - 1e-6
    bench.run(2.0)
    assert measure_age_s(bench, paused) < 0.3


@pytest.mark.parametrize("letters", ["a", "abc"])
def test_idle_nodes_stay_current(letters: str) -> None:
    bench = RaftBench()
    bench.start_cluster(letters)
    for _ in range(50):
        bench.run(0.1)
        assert max(measure_age_s(bench, letter) for letter in letters) < 0.3


def test_status_of_a_blocked_leader_ages() -> None:
    clock = RaftBench().clock
    at_s, empty = StatusSample.without_node(clock)
    leading = replace(empty, role="leader", mode=Mode.NORMAL, last_contact_s=0.0)
    clock.advance(40.0)
    assert StatusSample(at_s, leading).get_current_status(clock).last_contact_s == 40.0


def test_idle_leader_with_a_long_election_timeout_refreshes_its_age_at_each_heartbeat() -> None:
    bench = RaftBench()
    leader = bench.start_cluster("a")
    leader.timing = leader.timing._replace(election_timeout_s=30.0)
    bench.clock.advance(1.0)
    assert leader.run_iteration() == pytest.approx(3.0)
