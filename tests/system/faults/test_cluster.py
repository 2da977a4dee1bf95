"""Faults on real nodes that need root: clock jumps, a full disk and dropped packets."""

from __future__ import annotations

import subprocess
import sys
import time
from pathlib import Path

import pytest

from tests.harness.injectors.skewed_clock import SkewedClocks
from tests.harness.machines.namespaces import cluster_in_namespaces
from tests.harness.stress.faults import FaultRun
from tests.harness.stress.faulty_cluster import FaultyCluster

pytestmark = pytest.mark.system

FAULTS = ("clock of leader", "full disk", "clock of one", "kill most")


def test_clock_jumps_and_full_disk_lose_no_write(tmp_path: Path) -> None:
    shown: list[str] = []
    with FaultyCluster(tmp_path / "cluster", size=3, clocks=True, small_disk=True) as cluster:
        report = FaultRun(cluster, seed=3, log=shown.append).run((kind,) for kind in FAULTS)
    assert not report.violations, "\n".join([*shown, *report.format_lines()])
    assert report.faults == {"clock": 2, "full disk": 1, "kill": 1}
    assert report.lost == report.non_linearizable == 0 < report.keys
    assert report.counts["writes acknowledged"] > 4


def test_five_tls_nodes_lose_no_write_when_packets_are_dropped(tmp_path: Path) -> None:
    shown: list[str] = []
    kinds = ("partition", "leader deaf", "leader unheard", "kill leader")
    with cluster_in_namespaces(tmp_path / "cluster", size=5) as cluster:
        report = FaultRun(cluster, seed=4, log=shown.append).run((kind,) for kind in kinds)
    assert not report.violations, "\n".join([*shown, *report.format_lines()])
    assert report.faults == {"partition": 1, "one-way": 2, "kill": 1}
    assert report.lost == report.non_linearizable == 0 < report.keys
    assert report.counts["writes acknowledged"] > 4


def test_skewed_clock_changes_wall_time_but_not_monotonic_time(tmp_path: Path) -> None:
    clocks = SkewedClocks(tmp_path, ["node-1"])
    look = "import time; input(); print(time.time(), time.time_ns() / 1e9, time.monotonic())"
    with subprocess.Popen(
        [sys.executable, "-c", f"{look}; {look}"],
        env=clocks.env("node-1"),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    ) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        for seconds in (3600.0, -86_400.0):
            clocks.set("node-1", seconds)
            process.stdin.write("\n")
            process.stdin.flush()
            shown, in_ns, steady = map(float, process.stdout.readline().split())
            assert abs(shown - time.time() - seconds) < 60
            assert abs(in_ns - shown) < 60
            assert abs(steady - time.monotonic()) < 60
