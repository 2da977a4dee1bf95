"""Run the demo of `scripts/demo-rebuild` and check what it reports."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]


def check_rebuild_demo(*options: str) -> str:
    """Assert that setup takes three commands and recovery four, and return the demo's output."""
    done = subprocess.run(
        [sys.executable, "-m", "scripts.demo.rebuild", "--jobs", "50", *options],
        capture_output=True,
        text=True,
        check=False,
        timeout=500,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
    )
    output = done.stdout
    machines = ["new-1", "new-2", "new-3"]
    assert done.returncode == 0, done.stderr + output[-2000:]
    assert _list_commands(output, "Set up three machines") == ["init", "join", "join"]
    assert _list_commands(output, "Recover on three") == ["recover", "join", "join"]
    assert re.findall(r"(new-\d): all 246 rows match", output) == machines
    assert re.findall(r"(new-\d): same settings; the old ca.crt and token work", output) == machines
    assert re.search(r"made of +snapshot of \S+Z \+ \d+ change segments?, no gaps\n", output)
    assert re.search(r"lost in the last \d+\.\d s: ", output)
    assert re.search(r"fencing +serving", output)
    assert "differs" not in output, "the nodes differ only in the path of their key"
    assert re.search(r"heroctl-\S+-g2-\S+ .*[ ,]s3-1=ok", output)
    assert re.search(r"total time from the first command to three voters +\d+\.\d s\n", output)
    return output


def _list_commands(output: str, heading: str) -> list[str]:
    (section,) = (text for text in output.split("\n\n") if text.lstrip().startswith(heading))
    return re.findall(r"\$ \[\S+\] heroctl (\w+)", section)
