"""Tests for heartbeats of catalog nodes, which the leader keeps in memory."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from heroctl_core import limits
from heroctl_core.errors import Overloaded
from heroctl_core.raft.interface import AdminOperation, NodeHeartbeats
from heroctl_core.raft.requests.admin_requests import decode_response, encode_response
from tests.harness.in_memory.raft_bench import RaftBench


def send_heartbeat(bench: RaftBench, through: str, name: str = "") -> NodeHeartbeats:
    """Send a heartbeat and return the leader's response."""
    request = bench.nodes[through].admin_requests.submit(AdminOperation.HEARTBEAT, name)
    bench.run(0.1)
    answer: NodeHeartbeats = request.result(0)
    return answer


def beat(bench: RaftBench, through: str, name: str = "") -> Mapping[str, float]:
    """Send a heartbeat for `name`, if given, and return the age of each node's last one."""
    return send_heartbeat(bench, through, name).ages


def test_leader_tracks_heartbeats_sent_through_any_member() -> None:
    bench = RaftBench()
    bench.start_cluster()
    assert beat(bench, "b", "m1") == {}
    bench.run(1.0)
    beat(bench, "a", "m2")
    heard = beat(bench, "c")
    assert heard.keys() == {"m1", "m2"}
    assert heard["m2"] < 1.0 <= heard["m1"]
    request = bench.nodes["b"].admin_requests.submit(AdminOperation.TRANSFER, "b")
    bench.run(0.5)
    assert request.result(0)[0].member_id == "b"
    assert beat(bench, "c") == {}


@pytest.mark.parametrize("through", ["a", "b"])
def test_leader_reports_how_long_it_has_been_listening(through: str) -> None:
    """Otherwise every node would count as silent right after an election."""
    bench = RaftBench()
    bench.start_cluster()
    bench.run(3.0)
    assert 3.0 < send_heartbeat(bench, through).listening_s < 4.0
    bench.elect("c")
    bench.run(1.0)
    assert send_heartbeat(bench, through).listening_s < 2.0


def test_process_pause_counts_as_age_but_hardly_as_silence() -> None:
    bench = RaftBench()
    bench.start_cluster("a")
    bench.run(3.0)
    assert beat(bench, "a", "m1") == {}
    bench.clock.advance(60.0)
    heard = send_heartbeat(bench, "a")
    assert heard.ages["m1"] > 60.0
    assert 0.5 <= heard.get_silence_s("m1") < 0.7
    assert 3.5 < heard.get_silence_s("unheard") < 4.0


def test_largest_response_fits_in_a_frame() -> None:
    names = [str(number).ljust(limits.NAME_BYTES, "x") for number in range(limits.HEARTBEAT_NODES)]
    silences = {name: number / 7 for number, name in enumerate(names[1:])}
    heartbeats = NodeHeartbeats(dict.fromkeys(names, 2000.0), 1500.0, silences)
    response = encode_response(heartbeats)
    assert len(response) < limits.FRAME_BYTES - limits.KIB
    assert decode_response(response) == heartbeats


def test_heartbeat_table_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """A new node is accepted once another has been silent for an hour."""
    monkeypatch.setattr(limits, "HEARTBEAT_NODES", 2)
    bench = RaftBench()
    bench.start_cluster()
    beat(bench, "a", "m1")
    beat(bench, "a", "m2")
    beat(bench, "a", "m1")
    with pytest.raises(Overloaded, match=r"too many nodes send heartbeats \(the limit is 2\)"):
        beat(bench, "a", "m3")
    heartbeats = bench.nodes["a"].admin_executor._heartbeats
    heartbeats["m2"] = heartbeats["m2"]._replace(monotonic_s=heartbeats["m2"].monotonic_s - 3600)
    beat(bench, "a", "m3")
    assert beat(bench, "a").keys() == {"m1", "m3"}
