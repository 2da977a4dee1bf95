"""Tests for which members count as connected."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.raft.interface import AdminOperation
from tests.harness.in_memory.raft_bench import RaftBench
from tests.harness.in_memory.replicator import InMemoryReplicator


def connected(bench: RaftBench, letter: str) -> set[str]:
    """Return the members that a node lists as connected."""
    return {member.member_id for member in bench.nodes[letter].list_members() if member.connected}


@pytest.mark.parametrize("frozen", ["c", "a"])
def test_frozen_member_with_open_sockets_is_not_connected(frozen: str) -> None:
    bench = RaftBench()
    bench.start_cluster()
    bench.run(10.0)
    assert [connected(bench, letter) for letter in "abc"] == [set("abc")] * 3
    bench.run(3.0, cut=frozen)
    others = set("abc") - {frozen}
    for letter in others:
        assert frozen in bench.nodes[letter].connected  # The socket is still open.
        assert connected(bench, letter) == others
        status = replace(InMemoryReplicator().status(), members=bench.nodes[letter].list_members())
        [(name, silent_s)] = status.silent_s(0).items()  # Alerts and backups use this.
        assert name == f"node-{frozen}" and silent_s >= 2.9
    bench.run(3.0)
    assert [connected(bench, letter) for letter in "abc"] == [set("abc")] * 3


def test_new_leader_counts_only_voters_that_have_responded() -> None:
    bench = RaftBench()
    bench.start_cluster()
    bench.run(2.0, cut="c")
    leader = bench.elect("b", cut="c")
    assert leader.leading
    asked = leader.admin_requests.submit(AdminOperation.REMOVE, "a")
    bench.run(0.1, cut="c")
    assert "no response from node-c" in str(asked.exception(0))
