"""How much data a site loss costs with continuous backup, and what the backup costs.

Three nodes upload changes to a local S3 server every ten seconds, while the leader's process writes
at a steady rate to 500 jobs, each of which already has a full history. Then a million rows and a
day of changes are restored.
"""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final

import urllib3

from benchmarks.helpers import day_of_backups
from benchmarks.helpers.cluster import run_in_new_process, run_on_leader
from benchmarks.helpers.preloaded_state import CLUSTER, job_name, job_spec
from benchmarks.helpers.process_memory import measure_peak_mb
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from heroctl_core import ControlPlane, limits
from heroctl_core.base.codec import pack_canonical
from heroctl_core.config.model import Backup, Continuous, Storage
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Outcome, Stamp
from tests.harness.servers.s3_server import s3_server

EVERY_S: Final = scale(day_of_backups.EVERY_S, small=1)
RATES: Final = (1, 10, 100, 1000)
SEGMENTS: Final = scale(2, small=1)  # The number of segments uploaded at each write rate.
JOBS: Final = scale(500, small=20)
APPLIED: Final = scale(50_000, small=500)
ROUNDS: Final = scale(5, small=1)
PER_S: Final = 1  # Changes per second in the day that is restored.
LINES: Final = (
    *(Line(f"lost_{r}_s", f"{r} writes/s: at most lost", "s", at_most=12) for r in RATES),
    *(Line(f"cpu_{r}", f"{r} writes/s: CPU of the leader", "% of a core") for r in RATES),
    *(Line(f"plain_{r}", f"{r} writes/s: CPU without backup", "% of a core") for r in RATES),
    *(Line(f"mb_{r}", f"{r} writes/s: stored in a day", "MB") for r in RATES),
    Line("objects", "up to 100 writes/s: objects in a day", ""),
    Line("requests", "up to 100 writes/s: requests in a day", ""),
    Line("write_us", "applying one write", "us"),
    Line("noted_us", "applying one write, with change tracking", "us"),
    Line("restore_s", "restore: a million rows, a day of 1 change/s", "s"),
    Line("restore_cpu_s", "its CPU", "s"),
    Line("restore_mb", "its memory", "MB"),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add this benchmark's options."""
    parser.add_argument("--volume", action="store_true", help="measure only what a day stores")


def main(as_json: bool, *, volume: bool = False) -> int:
    """Print the figures."""
    title = (__doc__ or "").partition("\n")[0]
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name, s3_server(Path(name)) as far:
        backup = Backup(enabled=True, continuous=Continuous(EVERY_S), storage=(far.storage(),))
        figures = run_on_leader(partial(_measure_with_backup, far.directory), backup=backup)
    if volume:
        lines = [line for line in LINES if line.key.startswith("mb_")]
        return show(title, lines, {line.key: figures[line.key] for line in lines}, as_json=as_json)
    figures |= run_on_leader(_measure_without_backup)
    figures |= run_in_new_process(_measure_apply)
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        figures |= _measure_restore(Path(name))
    return show(title, LINES, figures, as_json=as_json)


def _measure_with_backup(bucket: Path, plane: ControlPlane) -> dict[str, float]:
    """Measure lag, CPU and storage use in the leader, which sends all S3 requests."""
    requests = _count_requests()
    figures = dict[str, float]()
    numbers = _fill_histories(plane)
    while _read_lag_s(plane) or not _list_segment_sizes(bucket):  # Wait for the first snapshot.
        plane.jobs.put("first", {"at": time.time()})
        time.sleep(EVERY_S + 1)
    first = _list_segment_sizes(bucket)
    requested = next(requests)
    started = time.monotonic()
    for rate in RATES:
        before = _list_segment_sizes(bucket)
        lost = list[float]()
        figures[f"cpu_{rate}"] = _write_at_rate(
            plane, rate, numbers, lambda lost=lost: lost.append(_read_lag_s(plane))
        )
        while _read_lag_s(plane):
            time.sleep(0.1)
        new_bytes = sum(_list_segment_sizes(bucket).values()) - sum(before.values())
        figures[f"lost_{rate}_s"] = max(lost)
        figures[f"mb_{rate}"] = new_bytes / (SEGMENTS * EVERY_S) * day_of_backups.DAY_S / 1e6
        if rate < RATES[-1]:  # At the highest rate, segments fill up before the interval ends.
            days = (time.monotonic() - started) / day_of_backups.DAY_S
            figures["objects"] = (len(_list_segment_sizes(bucket)) - len(first)) / days
            figures["requests"] = (next(requests) - requested - 1) / days
    return figures


def _measure_without_backup(plane: ControlPlane) -> dict[str, float]:
    numbers = _fill_histories(plane)
    return {f"plain_{rate}": _write_at_rate(plane, rate, numbers, lambda: None) for rate in RATES}


def _fill_histories(plane: ControlPlane) -> Iterator[int]:
    """Give every job a full history, and return the numbers of the specs that are still unused.

    A change is stored with the row's earlier versions, so new jobs would understate the volume. So
    would a repeated spec, which adds no version.
    """
    numbers = count()
    for _ in range(limits.HISTORY_VERSIONS + 1):
        for future in [_submit_job(plane, next(numbers)) for _ in range(JOBS)]:
            future.result()
    return numbers


def _submit_job(plane: ControlPlane, number: int) -> Future[Outcome]:
    return plane.submit(plane.jobs.put_command(job_name(number % JOBS), job_spec(number)))


def _write_at_rate(
    plane: ControlPlane, rate: int, numbers: Iterator[int], poll: Callable[[], object]
) -> float:
    """Write for SEGMENTS intervals, and return the CPU use in percent of one core.

    `poll` is called ten times per second.
    """
    started = time.monotonic()
    cpu_s = time.process_time()
    written = 0
    while (past_s := time.monotonic() - started) < SEGMENTS * EVERY_S:
        while written < past_s * rate:
            _submit_job(plane, next(numbers))
            written += 1
        poll()
        time.sleep(0.1)
    return 100 * (time.process_time() - cpu_s) / past_s


def _read_lag_s(plane: ControlPlane) -> float:
    outlook = plane.status().outlook
    assert outlook is not None
    return max(outlook.seconds.values(), default=float(day_of_backups.DAY_S))


def _list_segment_sizes(bucket: Path) -> dict[str, int]:
    return {path.name: path.stat().st_size for path in bucket.glob("*/changes/*.piece")}


def _count_requests() -> Any:
    """Return a counter that advances with each later HTTP request of this process."""
    numbers = count()
    send = urllib3.HTTPConnectionPool.urlopen

    def urlopen(*arguments: Any, **named: Any) -> Any:
        next(numbers)
        return send(*arguments, **named)

    urllib3.HTTPConnectionPool.urlopen = urlopen  # type: ignore[method-assign]
    return numbers


def _measure_apply() -> dict[str, float]:
    """Measure the CPU time to apply a write, as the best of several rounds."""
    specs = [pack_canonical(job_spec(number)) for number in range(APPLIED)]
    puts = [PutJob(job_name(n % JOBS), spec, {}, None) for n, spec in enumerate(specs)]
    best = {"write_us": float("inf"), "noted_us": float("inf")}
    for _ in range(ROUNDS):
        for name in best:
            machine = StateMachine()
            now_ms = time.time_ns() // 1_000_000
            if name == "noted_us":
                machine.ensure_journal()
            envelopes = [
                encode(Envelope(os.urandom(16), now_ms + n, "bench", "local", put))
                for n, put in enumerate(puts)
            ]
            started = time.process_time()
            for n, envelope in enumerate(envelopes):
                machine.apply(envelope, Stamp(1, now_ms + n))
            best[name] = min(best[name], (time.process_time() - started) / APPLIED * 1e6)
    return best


def _measure_restore(folder: Path) -> dict[str, float]:
    generate_key_file(folder / "key")
    (folder / "far").mkdir()
    run_in_new_process(
        day_of_backups.fill, folder, Storage("local", "far", path=folder / "far"), PER_S
    )
    config = folder / "server.yaml"
    config.write_text(
        f"cluster: {{name: {CLUSTER}}}\n"
        f"node: {{name: node-1, data_dir: {folder / 'node'}}}\n"
        f"backup: {{encryption_key_file: {folder / 'key'},"
        f" storage: {{type: local, name: far, path: {folder / 'far'}}}}}\n"
    )
    command = ["env", f"HEROCTL_CONFIG={config}", sys.executable, "-m", "heroctl_cli"]
    command += ["snapshot", "restore", "--latest", "--yes", "--confirm-cluster", CLUSTER]
    started = time.monotonic()
    before = os.times()
    restore_mb = measure_peak_mb(command)
    taken_s = time.monotonic() - started
    after = os.times()
    cpu_s = sum(after[2:4]) - sum(before[2:4])  # Child processes only.
    return {"restore_s": taken_s, "restore_cpu_s": cpu_s, "restore_mb": restore_mb}
