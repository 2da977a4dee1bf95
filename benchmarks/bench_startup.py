"""How long `heroctl --help` and `heroctl exec` take.

Commands are timed as whole processes, next to Python's own startup. The benchmarks `million` and
`sizes` time the start of a node.
"""

from __future__ import annotations

import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

from benchmarks.helpers.cluster import serving
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from heroctl_core import Client

ROUNDS: Final = scale(15, small=1)
VALUES: Final = 100
LINES: Final = (
    Line("help_ms", "heroctl --help, the whole process", "ms", at_most=150),
    Line("exec_ms", "heroctl exec with 100 values, running `true`", "ms", at_most=250),
    Line("python_ms", "python itself (python -c pass)", "ms"),
)


def main(as_json: bool) -> int:
    """Print the figures: medians."""
    with serving(1) as nodes:
        address = f"unix:{nodes.socket(nodes.leader())}"
        _store_values(address)
        figures = _time_processes(address)
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _store_values(address: str) -> None:
    with Client(address) as client:
        for number in range(VALUES // 2):
            client.secrets.put(f"shop/secret-{number}", "s" * 40)
            client.settings.put(f"shop/setting-{number}", "s" * 40)


def _time_processes(address: str) -> dict[str, float]:
    """Time the commands alternately, so that load on the machine affects all equally."""
    script = Path(sys.executable).with_name("heroctl")
    program = [str(script)] if script.exists() else [sys.executable, "-m", "heroctl_cli"]
    commands = {"help_ms": [*program, "--help"], "python_ms": [sys.executable, "-c", "pass"]}
    selection = ["--secrets", "shop/", "--settings", "shop/"]
    commands["exec_ms"] = [*program, "exec", "--addr", address, *selection, "--", "true"]
    times_ms: dict[str, list[float]] = {key: [] for key in commands}
    for _ in range(ROUNDS + 1):
        for key, command in commands.items():
            started = time.perf_counter()
            subprocess.run(command, check=True, capture_output=True)
            times_ms[key].append((time.perf_counter() - started) * 1000)
    # The first round only warms the file cache and the compiled bytecode.
    return {key: statistics.median(times[1:]) for key, times in times_ms.items()}
