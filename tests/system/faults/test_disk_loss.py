"""Short runs of `scripts/faults disk-loss`, and a check that it notices lost writes."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.paths import ROOT

pytestmark = pytest.mark.system


def run_scenario(directory: Path, *options: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "tests.harness.stress.disk_loss", "--seed=1", *options],
        cwd=ROOT,
        env=os.environ | {"TMPDIR": str(directory)},
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.parametrize("kills", [3, pytest.param(45, marks=pytest.mark.long)])
def test_killed_node_without_a_disk_keeps_every_acknowledged_write(
    tmp_path_factory: pytest.TempPathFactory, kills: int
) -> None:
    result = run_scenario(tmp_path_factory.mktemp("run"), f"--kills={kills}")
    assert result.returncode == 0, result.stdout + result.stderr
    assert re.search(rf"^{kills} kills: ", result.stdout, re.MULTILINE)
    assert re.search(r"^0 of [1-9]\d* acknowledged writes lost", result.stdout, re.MULTILINE)


@pytest.mark.long
def test_writes_that_do_not_wait_are_reported_as_lost(
    tmp_path_factory: pytest.TempPathFactory,
) -> None:
    result = run_scenario(tmp_path_factory.mktemp("run"), "--kills=9", "--without-wait")
    assert result.returncode == 1, result.stdout + result.stderr
    assert re.search(r"^[1-9]\d* of \d+ acknowledged writes lost", result.stdout, re.MULTILINE)
