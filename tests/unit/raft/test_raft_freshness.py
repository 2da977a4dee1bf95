"""Tests that a stale read never understates its age."""

from __future__ import annotations

import math

from heroctl_core.raft.health.freshness import Freshness
from heroctl_core.raft.health.status import compute_staleness_s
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
