"""A stalled embedded leader keeps its term, and every other failure is detected as usual."""

from __future__ import annotations

import math
import socket
import sys
from unittest.mock import patch

import pytest

from heroctl_core.base.portable import get_tcp_info
from heroctl_core.raft.members.membership import Candidate
from tests.harness.in_memory.raft_bench import RaftBench


def start_cluster(*, is_embedded: bool, ack_age_s: float = 0.0) -> RaftBench:
    """Return three nodes, led by a, whose host last acknowledged data `ack_age_s` ago."""
    bench = RaftBench()
    bench.start_cluster()
    for node in bench.nodes.values():
        node.candidates = {"a": Candidate("node-a", "a:1", is_embedded=is_embedded)}
        node.stalls._get_ack_age_s = lambda _: ack_age_s
    return bench


def stall_leader(bench: RaftBench, seconds: float) -> None:
    leader = bench.nodes.pop("a")
    bench.run(seconds)
    bench.nodes["a"] = leader


def test_embedded_leader_keeps_its_term_and_its_writes_through_a_stall() -> None:
    bench = start_cluster(is_embedded=True)
    term = bench.nodes["a"].core.term
    write = bench.write("a", 1)
    stall_leader(bench, 4.0)
    bench.run(0.3)
    assert bench.nodes["a"].leading
    assert {node.core.term for node in bench.nodes.values()} == {term}
    assert write.exception(0) is None


@pytest.mark.parametrize(
    ("is_embedded", "ack_age_s", "seconds"),
    [(False, 0.0, 2.1), (True, math.inf, 2.1), (True, 0.0, 7.1)],
    ids=["paused server", "lost host", "endless stall"],
)
def test_silent_leader_is_replaced(is_embedded: bool, ack_age_s: float, seconds: float) -> None:
    bench = start_cluster(is_embedded=is_embedded, ack_age_s=ack_age_s)
    stall_leader(bench, seconds)
    assert bench.nodes["b"].leading or bench.nodes["c"].leading


def test_partitioned_leader_steps_down_one_timeout_after_its_own_stall() -> None:
    bench = start_cluster(is_embedded=True)
    stall_leader(bench, 3.0)
    bench.run(0.3, cut="a")
    assert bench.nodes["a"].leading
    bench.run(0.8, cut="a")
    assert not bench.nodes["a"].leading


def write_slowly(sync_s: float, *, cut: str = "", stall_s: float = 0.0) -> RaftBench:
    """Return a cluster whose embedded leader has just taken `sync_s` to sync a write."""
    bench = start_cluster(is_embedded=True)
    stall_leader(bench, stall_s)
    stalls = bench.nodes["a"].stalls
    record_sync = stalls.record_sync
    with patch.object(stalls, "record_sync", lambda _: record_sync(sync_s)):
        bench.write("a", 1)
        bench.run(0.02, cut)
    return bench


def leads_after_pings(bench: RaftBench, senders: str) -> bool:
    for sender in senders:
        bench.nodes["a"].receive(sender, ["ping"])
    return bench.nodes["a"].leading


@pytest.mark.parametrize(
    ("sync_s", "pings", "steps_down"),
    [
        pytest.param(1.4, "bc" * 5, True, id="healthy followers"),
        pytest.param(3.0, "bc" * 25, True, id="healthy followers and a longer sync"),
        pytest.param(1.4, "bc" * 4, False, id="followers are slow too"),
        pytest.param(3.0, "bc" * 15, False, id="followers are faster but too slow"),
        pytest.param(1.4, "b" * 20, False, id="no majority without the leader"),
        pytest.param(0.9, "bc" * 20, False, id="busy service"),
    ],
)
def test_leader_with_slow_disk_steps_down_only_for_a_waiting_majority(
    sync_s: float, pings: str, steps_down: bool
) -> None:
    assert leads_after_pings(write_slowly(sync_s), pings) is not steps_down


def test_pings_of_followers_that_had_nothing_to_sync_do_not_count() -> None:
    assert leads_after_pings(write_slowly(1.4, cut="a"), "bc" * 10)
    bench = write_slowly(1.4)
    bench.clock.advance(1.4)
    bench.nodes["a"].stalls.record_sync(1.4)  # It covers no new entry.
    assert leads_after_pings(bench, "bc" * 10)


def test_followers_get_as_long_for_a_sync_as_the_leader_needed() -> None:
    bench = write_slowly(1.4, cut="a")
    bench.run(2.0, cut="abc")
    assert bench.nodes["a"].leading
    bench.run(0.5, cut="abc")
    assert not bench.nodes["a"].leading


def test_slow_sync_of_a_busy_service_is_not_blamed_on_the_disk() -> None:
    assert leads_after_pings(write_slowly(1.4, stall_s=0.6), "bc" * 10)


def test_response_resets_the_count_of_pings() -> None:
    bench = write_slowly(1.4)
    assert leads_after_pings(bench, "bc" * 4)
    bench.run(0.22)
    assert leads_after_pings(bench, "bc" * 4)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux reports it")
def test_kernel_acknowledges_data_that_the_process_does_not_read() -> None:
    with (
        socket.create_server(("127.0.0.1", 0)) as listener,
        socket.create_connection(listener.getsockname()) as client,
    ):
        client.send(b"ping")
        assert get_tcp_info(client).ack_age_s < 60
    assert get_tcp_info(client) is None
