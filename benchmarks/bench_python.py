"""How much one embedded node does with this Python: CPU of a write, writers and readers in threads.

To compare two, run it with each: `PYTHON=/path/to/python HEROCTL_VENV=/some/folder scripts/bench
python`. A write is on the disk, there is no network.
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

from benchmarks.cluster import keep_to_one_core
from benchmarks.load import VALUE, Put, blocking, medians, pipelined
from benchmarks.report import Line, show
from heroctl_core.base import codec
from heroctl_core.control_plane import ControlPlane
from heroctl_core.interpreter import freeze_gc, let_threads_alternate

ROUNDS: Final = 9
PIPELINED: Final = 30_000
WRITERS: Final = (32, 300)  # threads, and writes of each
READS: Final = 100_000

LINES: Final = (
    Line("pipelined_per_s", "pipelined, 2000 in flight", "commits/s"),
    Line("pipelined_cpu_us", "  CPU of one", "us", at_most=25),
    Line("one_core_cpu_us", "  the same when the process keeps to one core", "us", at_most=25),
    Line("writers_per_s", "32 blocking writers", "commits/s"),
    Line("writers_cpu_us", "  CPU of one", "us"),
    Line("writers_switches", "  times that a thread waits, for one", ""),
    Line("reads1_per_s", "stale reads, one thread", "/s"),
    Line("reads2_per_s", "stale reads, two threads together", "/s"),
)


def main(as_json: bool) -> int:
    """Prints the figures; medians of ROUNDS rounds."""
    let_threads_alternate()
    with (
        tempfile.TemporaryDirectory(prefix="heroctl-bench-") as folder,
        ControlPlane.open(data_dir=folder) as plane,
    ):
        freeze_gc()
        figures = medians([_round(plane) for _ in range(ROUNDS)])
        keep_to_one_core()
        figures["one_core_cpu_us"] = median(_pipelined(plane)[1] for _ in range(ROUNDS))
    code = "plain Python" if codec.__file__.endswith(".py") else "machine code"
    lock = "" if getattr(sys, "_is_gil_enabled", lambda: True)() else " without the global lock"
    notes = [f"Python {platform.python_version()}{lock}, {code}"]
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _round(plane: ControlPlane) -> dict[str, float]:
    def connect() -> Put:
        return lambda name: plane.jobs.put(name, VALUE)

    rate, cpu_us = _pipelined(plane)
    figures = {"pipelined_per_s": rate, "pipelined_cpu_us": cpu_us}
    threads, each = WRITERS
    cpu_s, switches = time.process_time(), _switches()
    figures["writers_per_s"] = blocking(connect, threads, each)[f"clients{threads}_per_s"]
    figures["writers_cpu_us"] = (time.process_time() - cpu_s) / (threads * each) * 1e6
    figures["writers_switches"] = (_switches() - switches) / (threads * each)
    return figures | {f"reads{n}_per_s": _reads(plane, n) for n in (1, 2)}


def _pipelined(plane: ControlPlane) -> tuple[float, float]:
    """Commits a second, and microseconds of CPU for one."""
    cpu_s = time.process_time()
    rate = pipelined(plane, PIPELINED)
    return rate, (time.process_time() - cpu_s) / PIPELINED * 1e6


def _switches() -> int:
    return resource.getrusage(resource.RUSAGE_SELF).ru_nvcsw


def _reads(plane: ControlPlane, threads: int) -> float:
    def read(number: int) -> None:
        name = f"job-{number}"
        for _ in range(READS // threads):
            plane.jobs.get(name, consistency="stale")

    with ThreadPoolExecutor(threads) as pool:
        started = time.perf_counter()
        list(pool.map(read, range(threads)))
        return READS / (time.perf_counter() - started)
