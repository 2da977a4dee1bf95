"""Tests for graceful shutdown: leadership transfer and draining of writes."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import Future

import pytest

from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.generations import opening
from heroctl_core.raft.generations.opening import transfer_leadership_and_drain
from heroctl_core.state.outcome import Applied
from tests.harness.clock import patch_time
from tests.harness.in_memory.raft_bench import RaftBench


def call(function: Callable[[], bool]) -> Future[bool]:
    """Run `function` on this thread, which stands in for the engine thread."""
    future: Future[bool] = Future()
    future.set_result(function())
    return future


def shut_down(bench: RaftBench, node: RaftNode, monkeypatch: pytest.MonkeyPatch) -> float:
    """Transfer leadership and drain while the cluster runs; return the simulated duration."""
    began_s = bench.clock.monotonic_s()
    patch_time(monkeypatch, opening, sleep=lambda _: bench.run(0.01))
    monkeypatch.setattr(node.admin_requests, "_wake", lambda: bench.run(0.3))
    transfer_leadership_and_drain(node, call)
    return bench.clock.monotonic_s() - began_s


def test_leader_transfers_leadership_on_shutdown(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = RaftBench()
    leader = bench.start_cluster()
    shut_down(bench, leader, monkeypatch)
    assert not leader.leading
    assert any(node.leading for node in bench.nodes.values())


def test_follower_drains_its_pending_writes(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = RaftBench()
    bench.start_cluster()
    written = bench.write("b", 1)
    shut_down(bench, bench.nodes["b"], monkeypatch)
    assert written.result(0) == Applied(1)


def test_shutdown_waits_at_most_two_election_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = RaftBench()
    bench.start_cluster()
    written = bench.write("b", 1)
    for letter in "ac":
        bench.stop(letter)
    node = bench.nodes["b"]
    monkeypatch.setattr(node.proposals, "fail_unsent", lambda _: None)
    monkeypatch.setattr(node.proposals, "fail_sent", lambda _: None)
    assert 2.0 <= shut_down(bench, node, monkeypatch) < 2.1
    assert not written.done()


def test_single_voter_shuts_down_immediately(monkeypatch: pytest.MonkeyPatch) -> None:
    bench = RaftBench()
    leader = bench.start_cluster("a")
    assert shut_down(bench, leader, monkeypatch) == 0.0
    assert leader.leading
