"""How many extension calls per second 16 callers get through three nodes, and how long they wait.

Each node is a process with its share of the callers. On one counter, the calls of different nodes
conflict, so the nodes take turns. With a key for each caller, no call runs twice.
"""

from __future__ import annotations

import argparse
import multiprocessing
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor, ThreadPoolExecutor
from pathlib import Path
from typing import Any, Final

from benchmarks.helpers.cluster import build_configs
from benchmarks.helpers.report import Line, show
from heroctl_core import CallStamp, ControlPlane, Extension, Reply, TableView
from heroctl_core.config.model import Config

CALLERS: Final = 16
NODES: Final = 3
LINES: Final = (
    Line("shared_per_s", "16 callers on one counter", "/s", at_least=300),
    Line("shared_longest_s", "the longest wait", "s", at_most=0.5),
    Line("own_per_s", "16 callers, each on its own counter", "/s"),
    Line("own_longest_s", "the longest wait", "s"),
)
Sample = tuple[int, float]  # The result of a call, and its duration.


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the benchmark's options."""
    parser.add_argument("--seconds", type=float, default=10.0, help="duration of each part (10)")


def main(as_json: bool, seconds: float) -> int:
    """Print the rates and the longest waits. Fail if the counter's results are not consecutive."""
    context = multiprocessing.get_context("spawn")
    with (
        tempfile.TemporaryDirectory(prefix="heroctl-bench-") as directory,
        context.Manager() as manager,
        ProcessPoolExecutor(NODES, mp_context=context) as pool,
    ):
        barrier = manager.Barrier(NODES, timeout=60 + seconds)
        configs = build_configs(Path(directory), NODES, tls=False)
        runs = [pool.submit(_run_node, c, n, barrier, seconds) for n, c in enumerate(configs)]
        parts = {
            part: [sample for run in runs for sample in run.result()[part]]
            for part in ("shared", "own")
        }
    results = sorted(result for result, _ in parts["shared"])
    if results != list(range(1, len(results) + 1)):
        raise RuntimeError("the results of the counter are not consecutive")
    figures = {f"{part}_per_s": len(samples) / seconds for part, samples in parts.items()}
    figures |= {f"{part}_longest_s": max(s for _, s in samples) for part, samples in parts.items()}
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _add_one(rows: TableView, key: bytes, _stamp: CallStamp) -> Reply[bytes, bytes]:
    value = b"%d" % (int(rows.get(key.decode()) or 0) + 1)
    return Reply({key.decode(): value}, value)


def _run_node(config: Config, number: int, barrier: Any, seconds: float) -> dict[str, list[Sample]]:
    callers = range(number, CALLERS, NODES)
    with (
        ControlPlane.open(config, extensions=[Extension("counters", _add_one)]) as plane,
        ThreadPoolExecutor(len(callers)) as pool,
    ):

        def call_repeatedly(key: bytes) -> list[Sample]:
            samples = []
            until_s = time.monotonic() + seconds
            while (started_s := time.monotonic()) < until_s:
                result = plane.extensions["counters"].call(key).result
                samples.append((int(result or 0), time.monotonic() - started_s))
            return samples

        while not plane.status().raft.is_upgraded or len(plane.status().raft.members) < NODES:
            time.sleep(0.05)
        parts = {}
        for part in ("shared", "own"):
            barrier.wait()
            keys = [b"shared" if part == "shared" else b"%d" % caller for caller in callers]
            parts[part] = [sample for each in pool.map(call_repeatedly, keys) for sample in each]
        barrier.wait()
    return parts
