"""Run the modules of scenarios with Podman and with a Docker daemon, in private namespaces."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.releases import install_release

pytestmark = pytest.mark.system

NAMESPACES = ("--net", "--mount", "--pid", "--cgroup", "--fork", "--mount-proc", "--kill-child")
# The shell stays as process 1, to reap the orphans of the engines.
PREPARE = """ip link set lo up
mount -t tmpfs none /run
umount --lazy /sys/fs/cgroup || true
mount -t cgroup2 none /sys/fs/cgroup
"$@"
exit"""


@pytest.mark.parametrize("engine", ["podman", pytest.param("docker", marks=pytest.mark.long)])
def test_scenarios_fail_no_request(engine: str, tmp_path: Path) -> None:
    release = install_release(tmp_path)  # The namespaces have no network.
    run_scenarios("engine_scenarios.py", tmp_path, TEST_ENGINE=engine, TEST_RELEASE=str(release))


@pytest.mark.parametrize("engine", [pytest.param("podman", marks=pytest.mark.long), "docker"])
@pytest.mark.parametrize("selection", ["not copy", pytest.param("copy", marks=pytest.mark.long)])
def test_updates_keep_the_data_below_a_named_volume(
    engine: str, selection: str, tmp_path: Path
) -> None:
    run_scenarios("volume_scenarios.py", tmp_path, "-k", selection, TEST_ENGINE=engine)


def run_scenarios(module: str, tmp_path: Path, *options: str, **variables: str) -> None:
    scenarios = Path(__file__).with_name(module)
    command = [sys.executable, "-m", "pytest", "-msystem", f"--basetemp={tmp_path}/run", scenarios]
    subprocess.run(
        ["unshare", *NAMESPACES, "sh", "-ec", PREPARE, "sh", *command, *options],
        env=os.environ | variables,
        check=True,
    )
