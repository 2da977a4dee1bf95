"""How much an embedded node costs its host: imports, first write, idle CPU and reads.

Each figure comes from fresh processes. Idle CPU covers the whole process, for a single node and for
the leader of three, which is the busiest member.
"""

from __future__ import annotations

import resource
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from benchmarks.helpers.cluster import run_in_new_process, run_on_leader
from benchmarks.helpers.preloaded_state import job_name, small_spec
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from heroctl_core import ControlPlane

ROUNDS: Final = scale(10, small=1)
JOBS: Final = scale(20_000, small=200)
_IDLE_S: Final = scale(8.0, small=0.2)
_SETTLE_S: Final = scale(2.0, small=0.2)
LINES: Final = (
    Line("import_ms", "import heroctl_core, in a running python", "ms", at_most=150),
    Line("import_plane_ms", "from heroctl_core import ControlPlane, likewise", "ms", at_most=100),
    Line("first_write_ms", "open an empty embedded node, first write", "ms", at_most=300),
    Line("alone_cpu_percent", "idle CPU, a node alone", "%", at_most=1),
    Line("alone_wakeups_per_s", "its wake-ups", "/s"),
    Line("of_three_cpu_percent", "idle CPU, the leader of three nodes", "%", at_most=1),
    Line("of_three_wakeups_per_s", "its wake-ups", "/s"),
    Line("stale_reads_per_s", "stale reads of one job, one thread", "/s", at_least=200_000),
    Line("rows_per_s", "rows of a view, not decoded", "/s", at_least=1_000_000),
)


def main(as_json: bool) -> int:
    """Print the medians, and the best round for reads."""
    figures = {
        "import_ms": _measure_median(lambda: _import_ms("import heroctl_core")),
        "import_plane_ms": _measure_median(
            lambda: _import_ms("from heroctl_core import ControlPlane")
        ),
    }
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        folder = Path(name)
        writes = [run_in_new_process(_first_write_ms, folder / f"{i}") for i in range(ROUNDS)]
        figures["first_write_ms"] = statistics.median(writes)
        alone = run_in_new_process(_measure_single_node, folder / "alone")
        figures |= {f"alone_{key}": value for key, value in alone.items()}
        figures |= run_in_new_process(_measure_reads, folder / "reads")
    of_three = run_on_leader(_measure_idle)
    figures |= {f"of_three_{key}": value for key, value in of_three.items()}
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _measure_median(measure: Callable[[], float]) -> float:
    """Return the median without the first round, which warms the file and bytecode caches."""
    return statistics.median([measure() for _ in range(ROUNDS + 1)][1:])


def _import_ms(statement: str) -> float:
    code = f"import time; s = time.perf_counter(); {statement}; print(time.perf_counter() - s)"
    output = subprocess.run([sys.executable, "-c", code], check=True, capture_output=True).stdout
    return float(output) * 1000


def _first_write_ms(folder: Path) -> float:
    started = time.perf_counter()
    with ControlPlane.open(data_dir=folder) as plane:
        plane.jobs.put("first", {"image": "first"})
        return (time.perf_counter() - started) * 1000


def _measure_single_node(folder: Path) -> dict[str, Any]:
    with ControlPlane.open(data_dir=folder) as plane:
        return _measure_idle(plane)


def _measure_idle(_plane: ControlPlane) -> dict[str, Any]:
    time.sleep(_SETTLE_S)
    before = resource.getrusage(resource.RUSAGE_SELF)
    began_s = time.perf_counter()
    time.sleep(_IDLE_S)
    after = resource.getrusage(resource.RUSAGE_SELF)
    taken_s = time.perf_counter() - began_s
    cpu_s = after.ru_utime - before.ru_utime + after.ru_stime - before.ru_stime
    return {
        "cpu_percent": 100 * cpu_s / taken_s,
        "wakeups_per_s": (after.ru_nvcsw - before.ru_nvcsw) / taken_s,
    }


def _measure_reads(folder: Path) -> dict[str, float]:
    names = [job_name(number) for number in range(JOBS)]
    with ControlPlane.open(data_dir=folder) as plane:
        jobs = plane.jobs
        waiting = [plane.submit(jobs.put_command(n, small_spec(i))) for i, n in enumerate(names)]
        for future in waiting:
            future.result()

        def read() -> None:
            for name in names:
                jobs.get(name, consistency="stale")

        def iterate() -> None:
            for _ in plane.view().items("jobs"):
                pass

        return {
            "stale_reads_per_s": _measure_best_rate(read),
            "rows_per_s": _measure_best_rate(iterate),
        }


def _measure_best_rate(work: Callable[[], None]) -> float:
    """Return the jobs per second of the best round, to exclude other processes' load."""
    rates = []
    for _ in range(ROUNDS):
        started = time.perf_counter()
        work()
        rates.append(JOBS / (time.perf_counter() - started))
    return max(rates)
