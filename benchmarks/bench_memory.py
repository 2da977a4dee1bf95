"""How much memory a node uses when idle, and after many writes to the same keys.

Both figures are the resident memory of a whole process, including Python. The leader is an embedded
member of a three-node cluster. Each write changes its job, so every row has a full version history.
"""

from __future__ import annotations

import subprocess
import sys
import tempfile
import time
from typing import Any, Final

from benchmarks.cluster import run_on_leader
from benchmarks.memory import resident_mb
from benchmarks.report import Line, show
from heroctl_core import ControlPlane

WRITES: Final = 70_000
KEYS: Final = 2_000
_IN_FLIGHT: Final = 100
_SETTLE_S: Final = 6.0  # Every periodic task has run by then.
# This runs in its own interpreter, because the benchmarks import far more than a node does.
_IDLE_NODE: Final = """
import sys
from heroctl_core import ControlPlane
with ControlPlane.open(data_dir=sys.argv[1]) as plane:
    plane.jobs.put("first", {"image": "first"})
    print(flush=True)
    sys.stdin.read()
"""
LINES: Final = (
    Line("idle_mb", "an idle embedded node", "MB", at_most=45),
    Line("leader_mb", "a leader after 70,000 small writes to 2,000 keys", "MB", at_most=70),
    Line("leader_before_mb", "  before the writes", "MB"),
)


def main(as_json: bool) -> int:
    """Print the resident memory of an idle node and of a leader."""
    figures = {"idle_mb": _measure_idle_mb(), **run_on_leader(_measure_leader)}
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _measure_idle_mb() -> float:
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as directory:
        command = [sys.executable, "-c", _IDLE_NODE, directory]
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as node:
            assert node.stdout is not None and node.stdout.readline(), "the node did not start"
            time.sleep(_SETTLE_S)
            return resident_mb(node.pid)


def _measure_leader(plane: ControlPlane) -> dict[str, Any]:
    before_mb = resident_mb()
    for first in range(0, WRITES, _IN_FLIGHT):
        commands = [
            plane.jobs.put_command(f"job-{number % KEYS}", {"image": f"app:{number}"})
            for number in range(first, first + _IN_FLIGHT)
        ]
        for future in [plane.submit(command) for command in commands]:
            future.result()
    return {"leader_before_mb": before_mb, "leader_mb": resident_mb()}
