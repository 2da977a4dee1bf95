"""How a backup affects its node's event loop, write latency and memory.

The state has 100,000 jobs, 20,000 secrets and 7 days of 100 metric series, then a million rows. 16
threads write across the state before and during snapshots. Event-loop iteration times exclude disk
waits.

The p99 is that of at least 1,000 consecutive writes during further backups.
"""

from __future__ import annotations

import statistics
import tempfile
import time
from pathlib import Path
from typing import Final

from benchmarks.helpers.background_writes import measure_while_writing
from benchmarks.helpers.cluster import run_in_new_process, wait_until_ready
from benchmarks.helpers.preloaded_state import CLUSTER, NEARLY_FULL, fill_directories
from benchmarks.helpers.process_memory import peak_mb, reset_peak, resident_mb
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from heroctl_core import ControlPlane
from heroctl_core.base.interpreter import freeze_gc, let_threads_alternate
from heroctl_core.config.model import Backup, Cluster, Config, Node
from heroctl_core.crypto.keys import generate_key_file

WRITERS: Final = 16
SAVES: Final = scale(5, small=1)
# Each takes half a minute with a million rows, because it yields to the writers.
BUSY_SAVES: Final = scale(3, small=1)
IDLE_S: Final = scale(5.0, small=0.2)
STEPS_MS: Final = (1, 2, 5, 10, 20, 50)
SIZES: Final = {
    "": scale((100_000, 20_000, 100), small=(1000, 200, 1)),
    "million_": (NEARLY_FULL, 0, 0),
}
LINES: Final = (
    Line("save_s", "save 120 000 rows and 1 million samples, no other load", "s", at_most=0.6),
    Line("extra_mb", "  peak memory above idle", "MB", at_most=80),
    Line("iteration_max_ms", "  longest iteration while saving and writing", "ms", at_most=5),
    Line("iteration_before_max_ms", "  without a save", "ms"),
    Line("p99_ratio", "  p99 of writes, relative to no save", "", at_most=2),
    Line("p99_ms", "  p99 of writes", "ms"),
    Line("million_save_s", "save a million rows, no other load", "s", at_most=6),
    Line("million_extra_mb", "  peak memory above idle", "MB", at_most=80),
    Line(
        "million_iteration_max_ms", "  longest iteration while saving and writing", "ms", at_most=20
    ),
    Line("million_iteration_before_max_ms", "  without a save", "ms"),
    Line("million_p99_ms", "  p99 of writes", "ms", at_most=25),
    Line("million_p99_ratio", "  relative to no save", ""),
)


def main(as_json: bool) -> int:
    """Print the medians of several saves, and histograms of the iteration times."""
    figures: dict[str, float] = {}
    notes = []
    for prefix, (jobs, secrets, series) in SIZES.items():
        with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
            folder = Path(name)
            key = Path(name, "key")
            generate_key_file(key)
            run_in_new_process(_fill, folder, key, jobs, secrets, series)
            found, taken = run_in_new_process(_measure, folder, key, jobs)
        figures |= {prefix + key: value for key, value in found.items()}
        notes.append(f"iterations with {jobs + secrets} rows: {_format_histogram(taken)}")
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _fill(folder: Path, key: Path, jobs: int, secrets: int, series: int) -> None:
    fill_directories({"n": folder / "n"}, {"n": ""}, key, jobs, secrets, series, small=not secrets)


def _measure(folder: Path, key: Path, jobs: int) -> tuple[dict[str, float], list[float]]:
    """Return the figures for one state size, and the iteration times during saves."""
    config = Config(
        cluster=Cluster(name=CLUSTER),
        node=Node(name="n", data_dir=folder / "n"),
        backup=Backup(encryption_key_file=(key,)),
    )
    target = folder / "snap.tar.gz"
    let_threads_alternate()
    with ControlPlane.open(config, socket=True) as plane:

        def save() -> float:
            started_s = time.monotonic()
            plane.snapshot.save(target, overwrite=True)
            return time.monotonic() - started_s

        wait_until_ready(plane)
        freeze_gc()
        idle_mb = resident_mb()
        reset_peak()
        figures = {"save_s": statistics.median(save() for _ in range(SAVES))}
        figures["extra_mb"] = peak_mb() - idle_mb
        before, _ = measure_while_writing(plane, jobs, lambda: time.sleep(IDLE_S), threads=WRITERS)
        saving = [
            measure_while_writing(plane, jobs, save, threads=WRITERS) for _ in range(BUSY_SAVES)
        ]
        figures["iteration_before_max_ms"] = before["iteration_max_ms"]
        figures["iteration_max_ms"] = max(item["iteration_max_ms"] for item, _ in saving)
        figures["p99_ms"] = statistics.median(item["p99_ms"] for item, _ in saving)
        figures["p99_ratio"] = figures["p99_ms"] / before["p99_ms"]
        return figures, [duration_s for _, durations_s in saving for duration_s in durations_s]


def _format_histogram(taken: list[float]) -> str:
    """Format iteration times as counts, such as `1 ms: 5310, 2 ms: 12, longer: 1`."""
    counts = []
    below = 0
    for step in STEPS_MS:
        count = sum(duration_s * 1000 <= step for duration_s in taken)
        counts.append(f"{step} ms: {count - below}")
        below = count
    return ", ".join([*counts, f"longer: {len(taken) - below}"])
