"""Fault runs with membership changes, cut client links, hanging disks and Raft snapshots."""

from __future__ import annotations

from pathlib import Path

from tests.harness.injectors.link_proxy_process import LinkProxyProcess
from tests.harness.stress.fault_kinds import ABSENCE_KINDS, MEMBER_KINDS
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


def test_ages_watches_and_revocations_hold(tmp_path: Path) -> None:
    shown: list[str] = []
    kinds = ("slow callbacks", *ABSENCE_KINDS, "long hang of leader", "hang of follower")
    directory = tmp_path / "cluster"
    with FaultyCluster(
        directory, size=3, tls=True, embedded=True, slow_disks=True, network=LinkProxyProcess
    ) as cluster:
        run = FaultRun(cluster, seed=1, log=shown.append, pace_s=LIGHT_PACE_S, checks_trust=True)
        report = run.run((kind,) for kind in kinds)
    assert not report.violations, "\n".join([*shown, *report.format_lines()])
    assert [verdict.invariant for verdict in report.verdicts] == ["ages", "watches", "tokens"]
    assert report.installed_snapshots
