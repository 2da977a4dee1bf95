"""How much a node costs the service that carries it: imports, first write, idle CPU, reads.

Each is measured in fresh processes. Idle CPU is that of the whole process while nobody calls it: of
a node alone, and of the leader of three, which does most.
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

from benchmarks.cluster import in_new_process, run_on_leader
from benchmarks.filled import job_name, small_spec
from benchmarks.report import Line, show
from heroctl_core.control_plane import ControlPlane

ROUNDS: Final = 10
JOBS: Final = 20_000
_IDLE_S: Final = 8.0
_SETTLE_S: Final = 2.0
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
    """Prints the figures: medians, and of reads the best round."""
    figures = {
        "import_ms": _median(lambda: _import_ms("import heroctl_core")),
        "import_plane_ms": _median(lambda: _import_ms("from heroctl_core import ControlPlane")),
    }
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        folder = Path(name)
        writes = [in_new_process(_first_write_ms, folder / f"{i}") for i in range(ROUNDS)]
        figures["first_write_ms"] = statistics.median(writes)
        alone = in_new_process(_alone, folder / "alone")
        figures |= {f"alone_{key}": value for key, value in alone.items()}
        figures |= in_new_process(_reads, folder / "reads")
    of_three = run_on_leader(_idle)
    figures |= {f"of_three_{key}": value for key, value in of_three.items()}
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _median(measure: Callable[[], float]) -> float:
    """Without the first round, which only warms the file cache and the compiled bytecode."""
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


def _alone(folder: Path) -> dict[str, Any]:
    with ControlPlane.open(data_dir=folder) as plane:
        return _idle(plane)


def _idle(_plane: ControlPlane) -> dict[str, Any]:
    time.sleep(_SETTLE_S)
    before, began_s = resource.getrusage(resource.RUSAGE_SELF), time.perf_counter()
    time.sleep(_IDLE_S)
    after, taken_s = resource.getrusage(resource.RUSAGE_SELF), time.perf_counter() - began_s
    cpu_s = after.ru_utime - before.ru_utime + after.ru_stime - before.ru_stime
    return {
        "cpu_percent": 100 * cpu_s / taken_s,
        "wakeups_per_s": (after.ru_nvcsw - before.ru_nvcsw) / taken_s,
    }


def _reads(folder: Path) -> dict[str, float]:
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

        return {"stale_reads_per_s": _best_rate(read), "rows_per_s": _best_rate(iterate)}


def _best_rate(work: Callable[[], None]) -> float:
    """Jobs a second in the best round: others take the core now and then."""
    rates = []
    for _ in range(ROUNDS):
        started = time.perf_counter()
        work()
        rates.append(JOBS / (time.perf_counter() - started))
    return max(rates)
