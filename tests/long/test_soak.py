"""`scripts/soak` for long enough to show slow growth."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.timeout(7200)


def test_cluster_runs_for_400_days_without_an_operator(pytestconfig: pytest.Config) -> None:
    command = [sys.executable, "-m", "tests.harness.soak", "--days", "400"]
    subprocess.run(command, cwd=pytestconfig.rootpath, check=True)


def test_script_runs_for_two_retention_periods(pytestconfig: pytest.Config) -> None:
    options = ["--script", "--days", "16", "--retention-days", "8", "--seed", "1"]
    command = [sys.executable, "-m", "tests.harness.soak", *options]
    subprocess.run(command, cwd=pytestconfig.rootpath, check=True)
