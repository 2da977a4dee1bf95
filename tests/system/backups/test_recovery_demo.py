"""The recovery demo on a machine without a network."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.paths import ROOT

pytestmark = [pytest.mark.system, pytest.mark.long]

MAIN_JOB = ROOT / "scripts" / "main_job.py"


def test_recovery_demo_needs_only_loopback(tmp_path: Path) -> None:
    story = [sys.executable, str(MAIN_JOB), "--once", "--folder", str(tmp_path / "job")]
    script = 'ip link set lo up && exec "$@"'
    command = ["unshare", "--net", "sh", "-ec", script, "sh", *story]
    done = subprocess.run(command, capture_output=True, text=True, timeout=500, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("rows match") == 9
