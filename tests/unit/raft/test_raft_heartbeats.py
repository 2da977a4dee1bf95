"""Heartbeats of catalogued nodes on their way to the leader's memory."""

from __future__ import annotations

from collections.abc import Mapping

import pytest

from heroctl_core import limits
from heroctl_core.errors import Overloaded
from heroctl_core.raft.interface import AdminOperation, NodeHeartbeats
from tests.harness.raft_bench import RaftBench


def ask(bench: RaftBench, through: str, name: str = "") -> NodeHeartbeats:
    """What the leader answers to a heartbeat."""
    asked = bench.nodes[through].admin_requests.submit(AdminOperation.HEARTBEAT, name)
    bench.run(0.1)
    answer: NodeHeartbeats = asked.result(0)
    return answer


def beat(bench: RaftBench, through: str, name: str = "") -> Mapping[str, float]:
    """The seconds since the leader heard each node; without a name none is heard now."""
    return ask(bench, through, name).ages


def test_the_leader_remembers_what_any_member_was_told() -> None:
    """All members then know how long ago it was; the next leader starts with nothing."""
    bench = RaftBench()
    bench.start_cluster()
    assert beat(bench, "b", "m1") == {}
    bench.run(1.0)
    beat(bench, "a", "m2")
    heard = beat(bench, "c")
    assert heard.keys() == {"m1", "m2"}
    assert heard["m2"] < 1.0 <= heard["m1"]
    asked = bench.nodes["b"].admin_requests.submit(AdminOperation.TRANSFER, "b")
    bench.run(0.5)
    assert asked.result(0)[0].member_id == "b"
    assert beat(bench, "c") == {}


@pytest.mark.parametrize("through", ["a", "b"])
def test_a_leader_says_for_how_long_it_has_listened(through: str) -> None:
    """Or everybody whom it has not heard yet would count as silent: after an election, and after a
    time in which its own process was stopped."""
    bench = RaftBench()
    bench.start_cluster()
    bench.run(3.0)
    assert 3.0 < ask(bench, through).listening_s < 4.0
    bench.elect("c")
    bench.run(1.0)
    assert ask(bench, through).listening_s < 2.0


def test_a_stopped_process_heard_nobody_meanwhile() -> None:
    """A single voter leads on, whatever happens to its machine."""
    bench = RaftBench()
    bench.start_cluster("a")
    bench.run(3.0)
    assert beat(bench, "a", "m1") == {}
    bench.clock.advance(60.0)
    heard = ask(bench, "a")
    assert heard.ages["m1"] > 60.0 and heard.listening_s < 0.2


def test_the_memory_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Who is known is still heard; another one has to wait until one was silent for an hour."""
    monkeypatch.setattr(limits, "HEARTBEAT_NODES", 2)
    bench = RaftBench()
    bench.start_cluster()
    beat(bench, "a", "m1")
    beat(bench, "a", "m2")
    beat(bench, "a", "m1")
    with pytest.raises(Overloaded, match=r"too many nodes send heartbeats \(the limit is 2\)"):
        beat(bench, "a", "m3")
    for name, at_s in bench.nodes["a"].admin_executor._heartbeat_at_s.items():
        bench.nodes["a"].admin_executor._heartbeat_at_s[name] = at_s - (3600 if name == "m2" else 0)
    beat(bench, "a", "m3")
    assert beat(bench, "a").keys() == {"m1", "m3"}
