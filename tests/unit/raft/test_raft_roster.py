"""Which members count as alive, wherever a node says or decides something about them."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.raft.interface import AdminOperation
from tests.harness.raft_bench import RaftBench
from tests.harness.replicator import InMemoryReplicator


def connected(bench: RaftBench, letter: str) -> set[str]:
    """The members that a node calls connected."""
    return {member.member_id for member in bench.nodes[letter].list_members() if member.connected}


@pytest.mark.parametrize("frozen", ["c", "a"])
def test_a_frozen_member_is_not_connected_although_its_connections_are_open(frozen: str) -> None:
    """A stopped process or a hung host closes nothing. Leader and followers see it alike."""
    bench = RaftBench()
    bench.start_cluster()
    bench.run(10.0)
    assert [connected(bench, letter) for letter in "abc"] == [set("abc")] * 3
    bench.run(3.0, cut=frozen)
    others = set("abc") - {frozen}
    for letter in others:
        assert frozen in bench.nodes[letter].connected  # the connection itself
        assert connected(bench, letter) == others
        status = replace(InMemoryReplicator().status(), members=bench.nodes[letter].list_members())
        [(name, silent_s)] = status.silent_s(0).items()  # what alerts and backups go by
        assert name == f"node-{frozen}" and silent_s >= 2.9
    bench.run(3.0)
    assert [connected(bench, letter) for letter in "abc"] == [set("abc")] * 3


def test_a_new_leader_relies_on_nobody_who_has_not_answered_it() -> None:
    """It has asked everybody this moment; that c may answer yet is no reason to remove b."""
    bench = RaftBench()
    bench.start_cluster()
    bench.run(2.0, cut="c")
    leader = bench.elect("b", cut="c")
    assert leader.leading
    asked = leader.admin_requests.submit(AdminOperation.REMOVE, "a")
    bench.run(0.1, cut="c")
    assert "no response from node-c" in str(asked.exception(0))
