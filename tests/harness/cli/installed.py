"""Run servers and agents from an installed copy of the package."""

from __future__ import annotations

import os
import subprocess
import sys
from contextlib import ExitStack, suppress
from pathlib import Path

from heroctl_core import Client
from heroctl_core.errors import Unreachable

TIMEOUT_S = 60


def start_installed(
    stack: ExitStack, site: Path, *arguments: object, **env: str
) -> subprocess.Popen[bytes]:
    command = [sys.executable, "-m", "heroctl_cli", *map(str, arguments)]
    process = subprocess.Popen(command, cwd=site, env=os.environ | env)
    stack.callback(process.wait)
    stack.callback(process.kill)
    return process


def is_ready(client: Client) -> bool:
    with suppress(Unreachable):
        return bool(client.get("/v1/status").body["is_ready"])
    return False
