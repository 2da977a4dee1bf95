"""The recovery demo on a machine without a network."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.system, pytest.mark.long]


def test_recovery_demo_needs_only_loopback(tmp_path: Path) -> None:
    story = [sys.executable, "-m", "scripts.demo.recovery", "--once", "--folder", tmp_path / "job"]
    script = 'ip link set lo up && exec "$@"'
    command = ["unshare", "--net", "sh", "-ec", script, "sh", *story]
    done = subprocess.run(command, capture_output=True, text=True, timeout=500, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    assert done.stdout.count("rows match") == 9
