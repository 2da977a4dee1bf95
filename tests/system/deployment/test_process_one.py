"""Commands that supervise another one reap orphans when they are process 1 of a container."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from heroctl_core import ControlPlane

pytestmark = pytest.mark.system

# The orphan exits at once, and stays in /proc as a zombie until it is reaped.
WAIT_FOR_REAPING = """
orphan=$(sh -c 'sleep 0.1 >/dev/null & echo $!')
while [ -e /proc/$orphan ]; do sleep 0.05; done
exit 7
"""


@pytest.mark.parametrize(
    "command", [("exec", "--settings", "shop/", "--restart-on-change"), ("lock", "deploy")]
)
def test_orphans_are_reaped(tmp_path: Path, command: tuple[str, ...]) -> None:
    container = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
    with ControlPlane.open(data_dir=tmp_path / "data", socket=True) as plane:
        plane.settings.put("shop/a", 1)
        heroctl = [sys.executable, "-m", "heroctl_cli", *command]
        done = subprocess.run(
            [*container, *heroctl, "--", "sh", "-c", WAIT_FOR_REAPING],
            env={"HEROCTL_DATA_DIR": str(tmp_path / "data"), "PATH": "/usr/bin:/bin"},
            stdin=subprocess.DEVNULL,
            timeout=60,
            check=False,
        )
    assert done.returncode == 7
