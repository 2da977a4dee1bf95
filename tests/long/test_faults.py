"""Fault runs with membership changes, cut links, hanging disks, snapshots and power failures."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

from tests.harness.injectors.link_proxy_process import LinkProxyProcess
from tests.harness.paths import ROOT
from tests.harness.stress.fault_kinds import ABSENCE_KINDS, MEMBER_KINDS
from tests.harness.stress.faults import LIGHT_PACE_S, FaultRun
from tests.harness.stress.faulty_cluster import FaultyCluster

FAULTS = (
    ("requests cut", "transfer"),
    ("responses cut", "kill leader"),
    *((kind,) for kind in MEMBER_KINDS),
    ("kill all",),
)
# Both file systems are the test's own, so a broken check cannot harm the machine.
SHUT_DOWN_COVERED_IMAGE = """
import pathlib, sys, pytest
from tests.harness.injectors import ext4_image
directory = pathlib.Path(sys.argv[1])
ext4_image.enter_private_mount_namespace()
images = [ext4_image.Ext4Image(directory / name, directory / "disk") for name in ("lower", "upper")]
for image in images:
    image.create(16 * 1024**2)
    image.mount()
with pytest.raises(ext4_image.ImageError, match="refusing to shut down"):
    images[0].shut_down()
(directory / "disk" / "file").write_text("still writable")
"""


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


def test_node_starts_with_every_acknowledged_write_after_power_failures() -> None:
    command = [sys.executable, "-m", "tests.harness.stress.power", "--runs", "16", "--seed", "1"]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
    assert re.search(r"^16 runs: [1-9]\d* acknowledged writes checked", result.stdout, re.MULTILINE)
    assert re.search(r"^[1-9]\d* runs left a torn write", result.stdout, re.MULTILINE)


def test_image_refuses_to_shut_down_another_file_system(tmp_path: Path) -> None:
    command = [sys.executable, "-c", SHUT_DOWN_COVERED_IMAGE, str(tmp_path)]
    subprocess.run(command, cwd=ROOT, check=True)
