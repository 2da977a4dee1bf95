"""How long `--help` and `exec` take, and how long a loaded node takes to become ready.

Commands are timed as whole processes, next to Python's own startup. A node is ready once it
acknowledges a write, which implies that it has all earlier data. Its 100,000 jobs come either from
a Raft snapshot or from as many commands in the log.
"""

from __future__ import annotations

import statistics
import subprocess
import sys
import tempfile
import time
from collections import deque
from concurrent.futures import Future
from pathlib import Path
from typing import Any, Final

from benchmarks.cluster import run_in_new_process, serving, wait_until_ready
from benchmarks.filled import CLUSTER, fill_directories, job_name, small_spec
from benchmarks.report import Line, show
from heroctl_core import Client
from heroctl_core.config.model import Backup, Cluster, Config, Node
from heroctl_core.control_plane import ControlPlane
from heroctl_core.crypto.keys import generate_key_file

ROUNDS: Final = 15
NODE_ROUNDS: Final = 5
JOBS: Final = 100_000
VALUES: Final = 100
_WINDOW: Final = 2000
LINES: Final = (
    Line("help_ms", "heroctl --help, the whole process", "ms", at_most=150),
    Line("exec_ms", "heroctl exec with 100 values, running `true`", "ms", at_most=250),
    Line("python_ms", "python itself (python -c pass)", "ms"),
    Line("dump_ready_s", "a node with 100 000 jobs in a Raft snapshot, first write", "s"),
    Line("log_ready_s", "a node with 100 000 jobs in its log, first write", "s"),
)


def main(as_json: bool) -> int:
    """Print the figures: medians."""
    with serving(1) as nodes:
        address = f"unix:{nodes.socket(nodes.leader())}"
        _store_values(address)
        figures = _time_processes(address)
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as folder:
        figures |= _time_nodes(Path(folder))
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
    found: dict[str, list[float]] = {key: [] for key in commands}
    for _ in range(ROUNDS + 1):
        for key, command in commands.items():
            started = time.perf_counter()
            subprocess.run(command, check=True, capture_output=True)
            found[key].append((time.perf_counter() - started) * 1000)
    # The first round only warms the file cache and the compiled bytecode.
    return {key: statistics.median(times[1:]) for key, times in found.items()}


def _time_nodes(folder: Path) -> dict[str, float]:
    key = folder / "key"
    generate_key_file(key)
    run_in_new_process(_fill_dump, folder, key)
    run_in_new_process(_fill_log, folder, key)
    rounds = [
        {
            "dump_ready_s": run_in_new_process(_time_until_ready, folder / "dump", key),
            "log_ready_s": run_in_new_process(_time_until_ready, folder / "log", key),
        }
        for _ in range(NODE_ROUNDS)
    ]
    return {name: statistics.median(r[name] for r in rounds) for name in rounds[0]}


def _fill_dump(folder: Path, key: Path) -> None:
    fill_directories({"node": folder / "dump"}, {"node": ""}, key, JOBS, small=True)


def _fill_log(folder: Path, key: Path) -> None:
    waiting: deque[Future[Any]] = deque()
    with ControlPlane.open(_build_config(folder / "log", key), bootstrap=True) as plane:
        wait_until_ready(plane)
        for number in range(JOBS):
            if len(waiting) >= _WINDOW:
                waiting.popleft().result()
            command = plane.jobs.put_command(job_name(number), small_spec(number))
            waiting.append(plane.submit(command))
        while waiting:
            waiting.popleft().result()
        assert plane.status().rows["jobs"] == JOBS
    dumps = list((folder / "log").glob("generations/*/dumps/*"))
    assert not dumps, "the log was compacted, which invalidates this measurement"


def _time_until_ready(folder: Path, key: Path) -> float:
    started = time.perf_counter()
    with ControlPlane.open(_build_config(folder, key)) as plane:
        wait_until_ready(plane)
        plane.jobs.put(job_name(0), {"image": "first"})
        taken = time.perf_counter() - started
        assert plane.status().rows["jobs"] == JOBS
        return taken


def _build_config(data_dir: Path, key: Path) -> Config:
    return Config(
        cluster=Cluster(name=CLUSTER),
        node=Node(name="node", data_dir=data_dir),
        backup=Backup(encryption_key_file=(key,)),
    )
