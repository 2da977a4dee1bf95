"""A node that does not lead, and the callers who want something of the cluster through it."""

from __future__ import annotations

from heroctl_core.errors import ReadOnly
from heroctl_core.raft.elections import FIRST_QUORUM_S
from heroctl_core.raft.interface import AdminOperation
from heroctl_core.state.outcome import Applied
from tests.harness.raft_bench import RaftBench, members


def refusal(bench: RaftBench, cut: str = "") -> ReadOnly:
    """How a write through node a ends at once."""
    refused = bench.write("a", 1)
    bench.run(0.2, cut)
    error = refused.exception(0)
    assert isinstance(error, ReadOnly)
    return error


def test_calls_wait_for_the_first_quorum() -> None:
    """A node that has just started has heard nobody yet: that says nothing of the others."""
    bench = RaftBench()
    node = bench.start("a", members("abc"))
    write, read = bench.write("a", 1), node.reads.submit()
    order = node.admin_requests.submit(AdminOperation.MEMBERS, "")
    bench.run(1.5)
    assert not (write.done() or read.done() or order.done())
    for letter in "bc":
        bench.start(letter, members("abc"))
    bench.run(3.0)
    assert write.result(0) == Applied(1)
    assert read.result(0) and len(order.result(0)) == 3


def test_a_quorum_that_does_not_come_is_a_loss() -> None:
    """Then nobody waits any more, and hears of the last way out."""
    bench = RaftBench()
    bench.start("a", members("abc"))
    bench.run(FIRST_QUORUM_S + 0.2)
    assert "--force-bootstrap" in str(refusal(bench).hint)


def test_a_lost_quorum_is_told_at_once() -> None:
    """The others are gone, and this node had heard them."""
    bench = RaftBench()
    bench.start_cluster()
    bench.stop("b")
    bench.stop("c")
    bench.run(1.5)
    assert "--force-bootstrap" in str(refusal(bench).hint)


def test_nobody_is_sent_to_a_forced_restore_while_the_others_run() -> None:
    """Their machines take connections; they hang, or do not reach this node, and may be whole."""
    bench = RaftBench()
    bench.start_cluster()
    bench.run(2.0, cut="bc")
    error = refusal(bench, cut="bc")
    assert "responds to this node" in error.message
    assert "force-bootstrap" not in str(error.hint)
