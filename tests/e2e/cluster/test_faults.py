"""Fault injection into real nodes under load; scripts/faults is the long version."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from heroctl_core import Answer
from heroctl_core.client.blocking import coalescing
from tests.harness.stress.faults import LIGHT_PACE_S, FaultRun
from tests.harness.stress.faulty_cluster import FaultyCluster

FAULTS = ("kill leader", "pause leader", "isolate leader", "leader deaf", "slow network")


def test_no_acknowledged_write_is_lost_under_faults(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Six clients' history stays linearizable under kills, pauses, partitions and delay.

    Revisions never decrease, calls meet their deadlines, and all nodes recover after each fault.
    Some of the writes to contended keys travel in batches.
    """
    shown: list[str] = []
    batched: list[str] = []
    attempt_batch = coalescing.WriteCoalescer.attempt_batch

    def record_batch(coalescer: Any, send: Any, writes: Any) -> Any:
        results = attempt_batch(coalescer, send, writes)
        pairs = zip(writes, results, strict=True)
        batched.extend(write.call.target for write, result in pairs if isinstance(result, Answer))
        return results

    monkeypatch.setattr(coalescing.WriteCoalescer, "attempt_batch", record_batch)
    with FaultyCluster(tmp_path / "cluster", size=3, tls=True) as cluster:
        report = FaultRun(cluster, seed=7, log=shown.append).run((kind,) for kind in FAULTS)
    assert not report.violations, "\n".join([*shown, *report.format_lines()])
    assert report.faults == {"kill": 1, "pause": 1, "partition": 1, "one-way": 1, "delay": 1}
    assert report.lost == report.non_linearizable == 0 < report.keys
    assert report.counts["writes acknowledged"] > len(FAULTS)
    assert len(batched) > len(FAULTS)
    assert any("/shared-" in path for path in batched)
    assert report.counts["reads answered"] > len(FAULTS)


def test_transactions_are_strictly_serializable_while_a_member_is_replaced(tmp_path: Path) -> None:
    """Every kind of caller commits and is rejected, while one of five members is down."""
    shown: list[str] = []
    with FaultyCluster(tmp_path / "cluster", size=5, tls=True, spares=1, embedded=True) as cluster:
        run = FaultRun(cluster, seed=7, log=shown.append, pace_s=LIGHT_PACE_S)
        report = run.run([("replace member while one is down",)])
        members = {member["name"] for member in cluster.status("node-6")["members"]}
    assert not report.violations, "\n".join([*shown, *report.format_lines()])
    assert len(members) == 5
    assert report.transactions is not None
    assert report.transactions.operations > 0
