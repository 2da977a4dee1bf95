"""Secrets as container engines mount them: owned by root, in memory and read-only."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

READ = """
import sys
from heroctl_core.errors import FileFault
from heroctl_core.base.files.secret_files import is_secret_file_exposed, read_secret
try:
    print(read_secret(sys.argv[1]), is_secret_file_exposed(sys.argv[1]))
except FileFault as fault:
    print(fault)
"""


def read_in_mount(folder: Path, kind: str, mode: str, *more: str) -> str:
    """Read a secret from a private mount in a child process, and return its output."""
    steps = [
        f"mount -t tmpfs tmpfs {folder}" if kind == "tmpfs" else f"mount --bind {folder} {folder}",
        f"echo geheim > {folder}/token",
        f"chmod {mode} {folder}/token",
        *more,
        f"mount -o remount,{'bind,' if kind == 'disk' else ''}ro {folder}",
        'exec "$0" -c "$1" "$2"',
    ]
    command = ["unshare", "--mount", "sh", "-ec", "\n".join(steps)]
    arguments = [*command, sys.executable, READ, str(folder / "token")]
    return subprocess.run(arguments, check=True, capture_output=True, text=True).stdout.strip()


@pytest.mark.parametrize("mode", ["0440", "0444", "0644"])
def test_mounted_secret_is_accepted(tmp_path: Path, mode: str) -> None:
    """Kubernetes with fsGroup uses 0440 and Swarm 0444, and the container cannot chmod it."""
    assert read_in_mount(tmp_path, "tmpfs", mode) == "geheim False"


def test_exposed_secret_file_is_refused(tmp_path: Path) -> None:
    """This includes read-only disk mounts, and tmpfs files that others own or can write."""
    assert "mode 0644" in read_in_mount(tmp_path, "disk", "0644")
    assert "mode 0664" in read_in_mount(tmp_path, "tmpfs", "0664")
    assert "mode 0440" in read_in_mount(tmp_path, "tmpfs", "0440", f"chown 12 {tmp_path}/token")
