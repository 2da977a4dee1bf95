"""A restore by an ordinary user names the missing permission and the command with sudo."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.system

# The process has no privileges, but stays root, so that it can read any Python installation.
UNPRIVILEGED = ("setpriv", "--bounding-set=-dac_override,-dac_read_search")
PROGRAM = "import os; from heroctl_cli.main import main; os.geteuid = lambda: 1000; main()"


@pytest.mark.parametrize(
    ("arguments", "denied"),
    [
        ("snapshot restore --latest", "data"),
        ("snapshot restore own.tar.gz --key-file kit.txt", "kit.txt"),
        ("snapshot undo-restore", "data"),
        ("recover store --key-file kit.txt", "kit.txt"),
    ],
)
def test_error_gives_the_command_with_sudo(tmp_path: Path, arguments: str, denied: str) -> None:
    (tmp_path / "data").mkdir(mode=0o700)
    (tmp_path / "kit.txt").touch(mode=0o600)
    os.chown(tmp_path / denied, 4321, 4321)
    config = tmp_path / "server.yaml"
    config.write_text(f"node: {{data_dir: {tmp_path}/data}}")
    env = {k: v for k, v in os.environ.items() if not k.startswith(("HEROCTL_", "AWS_"))}
    done = subprocess.run(
        [*UNPRIVILEGED, sys.executable, "-c", PROGRAM, *arguments.split()],
        env=env | {"HEROCTL_CONFIG": str(config)},
        cwd=tmp_path,
        capture_output=True,
        text=True,
        check=False,
    )
    error, hint = done.stderr.splitlines()
    assert done.returncode != 0 and denied in error and error.endswith("permission denied")
    assert hint.endswith(f": sudo --preserve-env=HEROCTL_CONFIG heroctl {arguments}")
