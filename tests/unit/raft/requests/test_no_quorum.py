"""Requests through a follower that has no quorum, or through a suspended node."""

from __future__ import annotations

from concurrent.futures import Future
from typing import Any

import pytest

from heroctl_core.errors import ReadOnly
from heroctl_core.raft.consensus.elections import FIRST_QUORUM_S
from heroctl_core.raft.interface import AdminOperation, make_read_timeout_error
from heroctl_core.services.access_control.revocation import convert_to_write_error
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.outcome import Applied
from tests.harness.in_memory.raft_bench import RaftBench, members
from tests.harness.simulation.simulator import World


def refusal(bench: RaftBench, cut: str = "") -> ReadOnly:
    """Return the error with which a write through node a fails."""
    refused = bench.write("a", 1)
    bench.run(0.2, cut)
    error = refused.exception(0)
    assert isinstance(error, ReadOnly)
    return error


def test_requests_wait_for_the_first_quorum_after_startup() -> None:
    bench = RaftBench()
    node = bench.start("a", members("abc"))
    write = bench.write("a", 1)
    read = node.reads.submit()
    order = node.admin_requests.submit(AdminOperation.MEMBERS, "")
    bench.run(1.5)
    assert not (write.done() or read.done() or order.done())
    for letter in "bc":
        bench.start(letter, members("abc"))
    bench.run(3.0)
    assert write.result(0) == Applied(1)
    assert read.result(0) and len(order.result(0)) == 3


def test_requests_fail_once_the_first_quorum_times_out() -> None:
    bench = RaftBench()
    bench.start("a", members("abc"))
    bench.run(FIRST_QUORUM_S + 0.2)
    assert "--force-bootstrap" in str(refusal(bench).hint)


def test_lost_quorum_fails_writes_immediately() -> None:
    bench = RaftBench()
    bench.start_cluster()
    bench.stop("b")
    bench.stop("c")
    bench.run(1.5)
    assert "--force-bootstrap" in str(refusal(bench).hint)


def test_no_forced_bootstrap_hint_while_peers_accept_connections() -> None:
    """They may be hung or partitioned, with their data intact."""
    bench = RaftBench()
    bench.start_cluster()
    bench.run(2.0, cut="bc")
    error = refusal(bench, cut="bc")
    assert "responds to this node" in error.message
    assert "force-bootstrap" not in str(error.hint)


def test_contested_node_does_not_suggest_a_forced_bootstrap() -> None:
    """The usual hint for a lost quorum would mislead the operator."""
    world = World(seed=1, voters=1)
    host = next(iter(world.hosts.values()))
    for _ in range(200):
        world.step()
    node = host.node
    assert node is not None and node.leading
    node.suspend("node node-2 still serves the generation before the restore")
    put = Envelope(bytes(16), 1, "a", "b", PutJob("web", b"\x80", {}, 0))
    ended: list[Future[Any]] = [
        node.proposals.submit(encode(put), bytes(16), Future()),
        node.reads.submit(),
    ]
    node.run_iteration()
    for future in ended:
        with pytest.raises(ReadOnly, match="node-2 still serves") as caught:
            future.result(0)
        hint = str(caught.value.hint)
        assert "start it first" in hint and "force-bootstrap" not in hint


def test_write_whose_read_barrier_fails_reports_the_error_of_a_write() -> None:
    """A write with a token waits for a barrier first, which its caller knows nothing about."""
    bench = RaftBench()
    node = bench.start("a", members("abc"))
    bench.run(FIRST_QUORUM_S + 0.2)
    read = node.reads.submit()
    expected = refusal(bench)
    error = read.exception(0)
    assert error is not None
    assert str(convert_to_write_error(error)) == str(expected) != str(error)
    assert str(convert_to_write_error(make_read_timeout_error(5))) == "no leader within 5 s"
    assert convert_to_write_error(error).hint == expected.hint
