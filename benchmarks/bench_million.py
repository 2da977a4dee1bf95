"""How much a million rows cost one node in memory, startup time and event-loop stalls.

A Raft snapshot holds jobs with 256-byte values, and 50,000 writes follow. A start replays those
that the node has not compacted. Event-loop iteration times exclude disk waits. They are measured
while eight threads write, and while a Raft snapshot is written.
"""

from __future__ import annotations

import statistics
import tempfile
import time
from pathlib import Path
from typing import Final

from benchmarks.helpers.background_writes import VALUE, measure_while_writing
from benchmarks.helpers.cluster import free_addresses, run_in_new_process, wait_until_ready
from benchmarks.helpers.preloaded_state import CLUSTER, NEARLY_FULL, fill_directories, job_name
from benchmarks.helpers.process_memory import resident_mb
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.write_workloads import pipelined
from heroctl_core import ControlPlane
from heroctl_core.base.interpreter import freeze_gc, let_threads_alternate
from heroctl_core.config.model import Backup, Cluster, Config, Node, Raft
from heroctl_core.crypto.keys import generate_key_file

LOGGED: Final = scale(50_000, small=500)
ROUNDS: Final = scale(3, small=1)
WRITERS: Final = 8
BUSY_S: Final = scale(10.0, small=0.2)
LINES: Final = (
    Line("ready_s", "start from Raft snapshot and log to first write", "s", at_most=8),
    Line("row_bytes", "a row and its name, encoded", "B"),
    Line("memory_bytes", "memory for each row", "B"),
    Line("memory_allowed", "  relative to 1.5 x encoded size + 400 B", "", at_most=1),
    Line("iteration_p99_ms", "event-loop iteration, p99", "ms"),
    Line("iteration_max_ms", "longest iteration while eight threads write", "ms", at_most=20),
    Line(
        "dump_iteration_max_ms",
        "longest iteration while a Raft snapshot is written",
        "ms",
        at_most=20,
    ),
    Line("dump_p99_ms", "p99 of writes while a Raft snapshot is written", "ms", at_most=50),
)


def main(as_json: bool) -> int:
    """Print the figures: medians of ROUNDS fresh processes."""
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        folder = Path(name)
        key = Path(name, "key")
        generate_key_file(key)
        run_in_new_process(_fill, folder, key)
        rounds = [run_in_new_process(_measure, folder / "node", key) for _ in range(ROUNDS)]
    figures = {key: statistics.median(r[key] for r in rounds) for key in rounds[0]}
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _fill(folder: Path, key: Path) -> None:
    fill_directories({"node": folder / "node"}, {"node": ""}, key, NEARLY_FULL, small=True)
    with ControlPlane.open(_build_config(folder / "node", key)) as plane:
        wait_until_ready(plane)
        pipelined(plane, LOGGED, value=VALUE, name=job_name)


def _measure(data_dir: Path, key: Path) -> dict[str, float]:
    empty_mb = resident_mb()
    started = time.perf_counter()
    let_threads_alternate()
    with ControlPlane.open(_build_config(data_dir, key)) as plane:
        wait_until_ready(plane)
        plane.jobs.put(job_name(0), VALUE)
        figures = {"ready_s": time.perf_counter() - started}
        freeze_gc()
        rows = plane._runtime.machine.view().items("jobs")
        size = sum(len(name) + len(row) for name, row in rows) / NEARLY_FULL
        figures |= {
            "row_bytes": size,
            "memory_bytes": (resident_mb() - empty_mb) * 1e6 / NEARLY_FULL,
        }
        figures["memory_allowed"] = figures["memory_bytes"] / (1.5 * size + 400)
        for name, work in (
            ("", lambda: time.sleep(BUSY_S)),
            ("dump_", lambda: _force_raft_snapshot(plane)),
        ):
            busy, _ = measure_while_writing(plane, NEARLY_FULL, work, threads=WRITERS)
            figures |= {f"{name}{key}": value for key, value in busy.items()}
    return figures


def _build_config(data_dir: Path, key: Path) -> Config:
    return Config(
        cluster=Cluster(name=CLUSTER),
        node=Node(name="node", data_dir=data_dir),
        raft=Raft(listen=free_addresses(1)[0]),
        backup=Backup(encryption_key_file=(key,)),
    )


def _force_raft_snapshot(plane: ControlPlane) -> None:
    """Force a Raft snapshot instead of waiting for the engine, and wait until it exists."""
    runtime = plane._runtime
    before = _list_dumps(plane)
    assert runtime.node is not None
    runtime.call(runtime.node.begin_dump).result()
    while _list_dumps(plane) == before:
        time.sleep(0.01)


def _list_dumps(plane: ControlPlane) -> tuple[Path, ...]:
    return tuple(plane.config.node.data_dir.glob("generations/*/dumps/*.dump"))
