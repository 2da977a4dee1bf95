"""Tests that a request id is applied exactly once across retries."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from heroctl_core import limits
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.outcome import Applied, Outcome, Rejected
from tests.harness.in_memory.raft_bench import RaftBench


def leader(bench: RaftBench) -> str:
    return next(letter for letter, node in bench.nodes.items() if node.leading)


def retry_write(bench: RaftBench, through: str = "") -> Outcome:
    """Return the outcome of retrying the write with id 1."""
    future = bench.write(through or leader(bench), 1)
    bench.run(0.3)
    return future.result(0)


def another_leads(bench: RaftBench) -> None:
    bench.elect("b")


def all_restart(bench: RaftBench) -> None:
    for letter in "abc":
        bench.restart(letter)
    bench.elect("b")


def all_restart_from_dumps(bench: RaftBench) -> None:
    """Compact the write out of every log, then restart all nodes."""
    for letter in "abc":
        assert bench.write_dump(letter).index >= 3
        assert len(bench.list_log_positions(letter)) == 1
    all_restart(bench)


def elect_node_restored_from_snapshot(bench: RaftBench) -> None:
    bench.write_dump("a")
    bench.run(3.0)
    assert bench.nodes["c"].log.dump is not None
    bench.elect("c")


BETWEEN: dict[str, Callable[[RaftBench], None]] = {
    "at once": lambda bench: None,
    "another leads": another_leads,
    "all were restarted": all_restart,
    "all were restarted from dumps": all_restart_from_dumps,
}


@pytest.mark.parametrize("through", ["a", "b", "c"])
@pytest.mark.parametrize("what", BETWEEN)
def test_retry_returns_the_first_outcome(what: str, through: str) -> None:
    bench = RaftBench()
    bench.start_cluster()
    first = bench.write("b", 1)
    bench.run(0.3)
    bench.write("a", 2)
    bench.run(0.3)
    assert first.result(0) == Applied(1)
    BETWEEN[what](bench)
    assert retry_write(bench, through) == Applied(1)
    assert {node.machine.revision for node in bench.nodes.values()} == {2}


def test_snapshot_carries_the_request_ids() -> None:
    bench = RaftBench()
    bench.start_cluster()
    bench.run(0.1)
    first = bench.write("a", 1)
    bench.run(0.3, cut="c")
    assert first.result(0) == Applied(1)
    elect_node_restored_from_snapshot(bench)
    assert leader(bench) == "c"
    assert retry_write(bench) == Applied(1)
    assert {node.machine.revision for node in bench.nodes.values()} == {1}


def test_write_appended_by_two_leaders_is_applied_once() -> None:
    bench = RaftBench()
    bench.start_cluster()
    bench.write("a", 1)
    bench.run_iteration("a")
    bench.deliver(cut="a")
    bench.elect("b", cut="a")
    retry = bench.write("b", 1)
    bench.run(0.3, cut="a")
    assert retry.result(0) == Applied(1)
    bench.run(3.0)
    assert {node.machine.revision for node in bench.nodes.values()} == {1}


@pytest.mark.parametrize("restart", [False, True])
def test_expired_retry_is_rejected_and_never_reapplied(
    restart: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "REQUEST_IDS", 20)
    bench = RaftBench()
    bench.start_cluster()
    assert retry_write(bench) == Applied(1)
    for number in range(2, 30):
        propose_later_request(bench, number)
    bench.run(0.3)
    if restart:
        all_restart_from_dumps(bench)
    refused = retry_write(bench)
    assert isinstance(refused, Rejected) and refused.reason == "request_expired"
    assert {node.machine.revision for node in bench.nodes.values()} == {29}


def propose_later_request(bench: RaftBench, number: int) -> None:
    request_id = number.to_bytes(16)
    put = PutJob(f"job-{number}", b"\x80", {}, None)
    made_ms = 1_700_000_000_000 + number
    bench.nodes["a"].propose(encode(Envelope(request_id, made_ms, "x", "x", put)), request_id)
