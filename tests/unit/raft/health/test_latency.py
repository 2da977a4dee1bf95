"""Sync and round-trip times, lasting slowness, and followers that cannot write."""

from __future__ import annotations

import pytest

from heroctl_core.base.portable import TcpInfo
from heroctl_core.raft.consensus.elections import Timing
from heroctl_core.raft.health import latency
from heroctl_core.raft.interface import SlowParts
from heroctl_core.raft.network.frame_types import LATENCY_REPORT_NUMBER
from tests.harness.in_memory.raft_bench import RaftBench

NEAR = TcpInfo(rtt_s=0.001, ack_age_s=0.1, is_stalled=False)
FAR = NEAR._replace(rtt_s=0.4)


@pytest.fixture
def bench(monkeypatch: pytest.MonkeyPatch) -> RaftBench:
    monkeypatch.setattr(latency, "measure_cpu_wait_s", lambda: 0.001)
    bench = RaftBench()
    bench.start_cluster()
    return bench


def run(
    bench: RaftBench, seconds: int, *, sync_s: float = 0.0, tcp: TcpInfo = NEAR, mute: str = ""
) -> SlowParts:
    """Run with these syncs on the follower b, and return what the leader finds slow."""
    for _ in range(2 * seconds):
        bench.clock.advance(0.501)
        if sync_s:
            bench.nodes["b"].latency.record_sync(sync_s)
        with pytest.MonkeyPatch.context() as patch:
            if mute:
                patch.setattr(bench.nodes[mute], "send", lambda *_: None)
            for letter in bench.nodes:
                monitor = bench.run_iteration(letter).latency
                monitor.sample_if_due(bench.clock.monotonic_s(), lambda _: tcp)
            bench.deliver()
    return bench.nodes["a"].latency.find_slow_parts()


def find_obstacle(bench: RaftBench) -> str:
    return bench.nodes["b"].latency.find_write_obstacle(bench.clock.monotonic_s()) or ""


def test_every_node_learns_the_times_without_a_log_entry(bench: RaftBench) -> None:
    last_index = bench.logs["a"].last_index
    assert bench.nodes["c"].list_members()[1].sync_s is None
    run(bench, 3, sync_s=0.02)
    assert [node.list_members()[1].sync_s for node in bench.nodes.values()] == [0.02] * 3
    assert [member.rtt_s for member in bench.nodes["c"].list_members()] == [0.001, 0.001, None]
    assert bench.logs["a"].last_index == last_index


def test_lasting_slowness_is_named_until_it_ends(bench: RaftBench) -> None:
    slow = SlowParts(disks=("node-b",), links=("node-b", "node-c"))
    assert run(bench, 35, sync_s=0.4, tcp=FAR) == slow
    assert run(bench, 2, sync_s=0.001) == slow
    assert run(bench, 10, sync_s=0.001) == SlowParts()


@pytest.mark.parametrize("mute", ["", "b"])
def test_slow_disk_is_forgotten_without_news(bench: RaftBench, mute: str) -> None:
    assert run(bench, 35, sync_s=0.4).disks
    assert not run(bench, 95, mute=mute).disks


def test_spikes_are_not_named(bench: RaftBench) -> None:
    for sync_s in (0.001, 0.0, 0.001):  # The second pause has no writes.
        assert run(bench, 10, sync_s=2.0, tcp=FAR) == SlowParts()
        assert run(bench, 30, sync_s=sync_s) == SlowParts()


def test_busy_cpu_is_not_a_slow_disk(bench: RaftBench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(latency, "measure_cpu_wait_s", lambda: 0.2)
    assert not run(bench, 35, sync_s=0.4).disks
    assert run(bench, 35, sync_s=2.0).disks


def test_longer_election_timeout_accepts_a_distant_site(bench: RaftBench) -> None:
    for node in bench.nodes.values():
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(node, "timing", Timing(4.0))
            node.latency = latency.LatencyMonitor(node)
    assert run(bench, 35, sync_s=0.2, tcp=FAR) == SlowParts()


def test_link_is_named_only_while_connections_keep_stalling(bench: RaftBench) -> None:
    for _ in range(6):
        assert not run(bench, 6).stalling_links
        bench.nodes["a"].latency.record_stalled_connection("b:1")
    assert run(bench, 1).stalling_links == ("node-b",)
    assert not run(bench, 31).stalling_links


def test_follower_cannot_write_while_its_messages_are_lost(bench: RaftBench) -> None:
    for fault in ({"mute": "b"}, {"tcp": NEAR._replace(ack_age_s=2.0, is_stalled=True)}):
        run(bench, 7, **fault)
        assert "do not arrive" in find_obstacle(bench)
        run(bench, 3, tcp=FAR)
        assert not find_obstacle(bench)
    bench.nodes["b"].set_connected("a", connected=False)
    assert "do not arrive" in find_obstacle(bench)


def test_leader_does_not_blame_followers_for_its_own_slow_syncs(bench: RaftBench) -> None:
    leader = bench.nodes["a"]
    follower = bench.nodes["b"]
    for _ in range(6):
        leader.replication.broadcast_append(
            leader.connected, leader.configuration.voters, heartbeat_to=leader.connected
        )
        bench.clock.advance(1.4)  # The leader reads nothing between its sync and its report.
        leader.latency.sample_if_due(bench.clock.monotonic_s(), lambda _: NEAR)
        frames = bench.sent
        bench.sent = []
        for source, target, frame in frames:
            bench.nodes[target].receive(source, frame)
        leader.receive("b", ["ping"])
        assert follower.leader_id == "a" and "do not arrive" not in find_obstacle(bench)


def test_follower_cannot_write_while_it_is_far_behind(bench: RaftBench) -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(bench.nodes["b"].core, "tick", lambda: None)
        bench.write("a", 1)
        run(bench, 7)
        assert "behind" in find_obstacle(bench)
    run(bench, 2)
    assert not find_obstacle(bench)


def test_malformed_report_is_refused(bench: RaftBench) -> None:
    assert bench.nodes["a"].receive("b", ["told", LATENCY_REPORT_NUMBER, b"x"])
