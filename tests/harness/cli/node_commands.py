"""Run the CLI with a node's configuration and clock."""

from __future__ import annotations

import os
import subprocess
import sys

from heroctl_cli.local.cluster import LocalNode


def heroctl(node: LocalNode, *words: object) -> subprocess.CompletedProcess[str]:
    """Run one command to completion."""
    return subprocess.run(
        [sys.executable, "-m", "heroctl_cli", *map(str, words)],
        env=os.environ | node.env | {"HEROCTL_CONFIG": str(node.config_file)},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        check=False,
    )
