"""Short runs of `scripts/soak`. That of the servers includes each of their events."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = [pytest.mark.system, pytest.mark.timeout(1800), pytest.mark.long]


def test_cluster_runs_for_45_days_without_an_operator(pytestconfig: pytest.Config) -> None:
    command = [sys.executable, "-m", "tests.harness.soak", "--days", "45"]
    subprocess.run(command, cwd=pytestconfig.rootpath, check=True)


def test_readme_program_runs_for_60_days_on_small_volumes(pytestconfig: pytest.Config) -> None:
    command = [sys.executable, "-m", "tests.harness.soak", "--embedded", "--days", "60"]
    subprocess.run(["unshare", "--mount", *command], cwd=pytestconfig.rootpath, check=True)
