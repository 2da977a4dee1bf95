"""Transactions on five nodes, through every membership change and fault of the clients' links."""

from __future__ import annotations

from pathlib import Path

from tests.harness.stress.fault_kinds import MEMBER_KINDS
from tests.harness.stress.faults import LIGHT_PACE_S, FaultRun
from tests.harness.stress.faulty_cluster import FaultyCluster

FAULTS = (
    ("requests cut", "transfer"),
    ("responses cut", "kill leader"),
    *((kind,) for kind in MEMBER_KINDS),
    ("kill all",),
)


def test_transactions_stay_strictly_serializable(tmp_path: Path) -> None:
    shown: list[str] = []
    with FaultyCluster(tmp_path / "cluster", size=5, tls=True, spares=2, embedded=True) as cluster:
        report = FaultRun(cluster, seed=1, log=shown.append, pace_s=LIGHT_PACE_S).run(FAULTS)
    assert not report.violations, "\n".join([*shown, *report.format_lines()])
    assert report.faults.total() == sum(map(len, FAULTS))
    assert report.transactions is not None
