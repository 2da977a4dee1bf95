"""How fast one embedded node is on this Python: CPU per write, threaded writes and reads.

To compare versions, run `PYTHON=/path/to/python HEROCTL_VENV=/some/directory scripts/bench python`
with each. Writes go to disk, and there is no network.
"""

from __future__ import annotations

import platform
import resource
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from statistics import median
from typing import Final

from benchmarks.helpers.cluster import keep_to_one_core
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.write_workloads import VALUE, Put, blocking, medians, pipelined
from heroctl_core import ControlPlane
from heroctl_core.base import codec
from heroctl_core.base.interpreter import freeze_gc, let_threads_alternate

ROUNDS: Final = scale(9, small=1)
PIPELINED: Final = scale(30_000, small=500)
WRITERS: Final = scale((32, 300), small=(32, 5))  # Threads, and writes per thread.
READS: Final = scale(100_000, small=1000)

LINES: Final = (
    Line("pipelined_per_s", "pipelined, 2000 in flight", "commits/s"),
    Line("pipelined_cpu_us", "  CPU per commit", "us", at_most=25),
    Line("one_core_cpu_us", "  CPU per commit, pinned to one core", "us", at_most=25),
    Line("writers_per_s", "32 blocking writers", "commits/s"),
    Line("writers_cpu_us", "  CPU per commit", "us"),
    Line("writers_switches", "  context switches per commit", ""),
    Line("reads1_per_s", "stale reads, one thread", "/s"),
    Line("reads2_per_s", "stale reads, two threads together", "/s"),
)


def main(as_json: bool) -> int:
    """Print the figures; medians of ROUNDS rounds."""
    let_threads_alternate()
    with (
        tempfile.TemporaryDirectory(prefix="heroctl-bench-") as directory,
        ControlPlane.open(data_dir=directory) as plane,
    ):
        freeze_gc()
        figures = medians([_measure_round(plane) for _ in range(ROUNDS)])
        keep_to_one_core()
        figures["one_core_cpu_us"] = median(_measure_pipelined(plane)[1] for _ in range(ROUNDS))
    code = "pure Python" if codec.__file__.endswith(".py") else "compiled"
    lock = "" if getattr(sys, "_is_gil_enabled", lambda: True)() else " without the GIL"
    notes = [f"Python {platform.python_version()}{lock}, {code}"]
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _measure_round(plane: ControlPlane) -> dict[str, float]:
    def connect() -> Put:
        return lambda name: plane.jobs.put(name, VALUE)

    rate, cpu_us = _measure_pipelined(plane)
    figures = {"pipelined_per_s": rate, "pipelined_cpu_us": cpu_us}
    threads, item = WRITERS
    cpu_s = time.process_time()
    switches = _count_context_switches()
    figures["writers_per_s"] = blocking(connect, threads, item)[f"clients{threads}_per_s"]
    figures["writers_cpu_us"] = (time.process_time() - cpu_s) / (threads * item) * 1e6
    figures["writers_switches"] = (_count_context_switches() - switches) / (threads * item)
    return figures | {f"reads{n}_per_s": _measure_reads(plane, n) for n in (1, 2)}


def _measure_pipelined(plane: ControlPlane) -> tuple[float, float]:
    """Return commits per second, and CPU microseconds per commit."""
    cpu_s = time.process_time()
    rate = pipelined(plane, PIPELINED, value=VALUE)
    return rate, (time.process_time() - cpu_s) / PIPELINED * 1e6


def _count_context_switches() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw


def _measure_reads(plane: ControlPlane, threads: int) -> float:
    def read(number: int) -> None:
        name = f"job-{number}"
        for _ in range(READS // threads):
            plane.jobs.get(name, consistency="stale")

    with ThreadPoolExecutor(threads) as pool:
        started = time.perf_counter()
        list(pool.map(read, range(threads)))
        return READS / (time.perf_counter() - started)
