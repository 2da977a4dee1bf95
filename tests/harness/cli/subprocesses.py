"""Run `heroctl` from this source tree in a process of its own."""

from __future__ import annotations

import os
import subprocess
import sys

from tests.harness.forked import run_command

WAIT_S = 120  # A busy machine may need this long.


def make_environment(**more: str) -> dict[str, str]:
    """Return a child environment that imports this source tree and lacks HEROCTL_*."""
    kept = {k: v for k, v in os.environ.items() if not k.startswith("HEROCTL_")}
    return {**kept, "PYTHONPATH": os.pathsep.join(filter(None, sys.path)), **more}


def heroctl(*words: object, **more: str) -> subprocess.CompletedProcess[str]:
    """Run one command to completion."""
    return run_command(*words, env=make_environment(**more), timeout_s=WAIT_S)
