"""How much a fire would take with continuous backup, and what it costs to take less.

Three nodes send their changes every ten seconds to an S3 server on this machine, while a program in
the leader's process writes at a steady rate. Then a million rows and a day of changes are restored.
"""

from __future__ import annotations

import os
import sys
import tempfile
import time
from collections.abc import Callable
from functools import partial
from itertools import count
from pathlib import Path
from typing import Any, Final

import urllib3

from benchmarks import day
from benchmarks.cluster import in_new_process, run_on_leader
from benchmarks.filled import CLUSTER, job_name, job_spec
from benchmarks.memory import peak_of
from benchmarks.report import Line, show
from heroctl_core.base.codec import pack_canonical
from heroctl_core.config.model import Backup, Continuous, Storage
from heroctl_core.control_plane import ControlPlane
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Stamp
from tests.harness.s3_server import s3_server

RATES: Final = (1, 10, 100, 1000)
PIECES: Final = 2  # are sent while the program writes at one rate
APPLIED: Final = 50_000
ROUNDS: Final = 5
PER_S: Final = 1  # changes, in the day that is restored
LINES: Final = (
    *(Line(f"lost_{r}_s", f"{r} writes/s: at most lost", "s", at_most=12) for r in RATES),
    *(Line(f"cpu_{r}", f"{r} writes/s: CPU of the leader", "% of one") for r in RATES),
    *(Line(f"plain_{r}", f"{r} writes/s: the same without", "% of one") for r in RATES),
    *(Line(f"mb_{r}", f"{r} writes/s: stored in a day", "MB") for r in RATES),
    Line("objects", "up to 100 writes/s: objects in a day", ""),
    Line("requests", "up to 100 writes/s: requests in a day", ""),
    Line("write_us", "applying one write", "us"),
    Line("noted_us", "the same when its change is noted", "us"),
    Line("restore_s", "restore: a million rows, a day of 1 change/s", "s"),
    Line("restore_cpu_s", "its CPU", "s"),
    Line("restore_mb", "its memory", "MB"),
)


def main(as_json: bool) -> int:
    """Prints the figures."""
    figures = in_new_process(_applying)
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name, s3_server(Path(name)) as far:
        backup = Backup(enabled=True, continuous=Continuous(day.EVERY_S), storage=(far.storage(),))
        figures |= run_on_leader(partial(_sending, far.directory), backup=backup)
        figures |= run_on_leader(_plain)
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        figures |= _restored(Path(name))
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _sending(bucket: Path, plane: ControlPlane) -> dict[str, float]:
    """In the leader's process, which asks the store for everything."""
    requests, figures = _count_requests(), dict[str, float]()
    while _lost_s(plane) or not _pieces(bucket):  # the first snapshot is stored
        plane.jobs.put("first", {"at": time.time()})
        time.sleep(day.EVERY_S + 1)
    first, asked, started = _pieces(bucket), next(requests), time.monotonic()
    for rate in RATES:
        before, lost = _pieces(bucket), list[float]()
        figures[f"cpu_{rate}"] = _write(plane, rate, lambda lost=lost: lost.append(_lost_s(plane)))
        while _lost_s(plane):
            time.sleep(0.1)
        new_bytes = sum(_pieces(bucket).values()) - sum(before.values())
        figures[f"lost_{rate}_s"] = max(lost)
        figures[f"mb_{rate}"] = new_bytes / (PIECES * day.EVERY_S) * day.DAY_S / 1e6
        if rate < RATES[-1]:  # so much is sent before the interval is over
            days = (time.monotonic() - started) / day.DAY_S
            figures["objects"] = (len(_pieces(bucket)) - len(first)) / days
            figures["requests"] = (next(requests) - asked - 1) / days
    return figures


def _plain(plane: ControlPlane) -> dict[str, float]:
    return {f"plain_{rate}": _write(plane, rate, lambda: None) for rate in RATES}


def _write(plane: ControlPlane, rate: int, look: Callable[[], object]) -> float:
    """Writes for as long as PIECES take, and looks ten times a second; the CPU that this process
    took, as a share of one in percent."""
    started, cpu_s, written = time.monotonic(), time.process_time(), 0
    while (past_s := time.monotonic() - started) < PIECES * day.EVERY_S:
        while written < past_s * rate:
            plane.submit(plane.jobs.put_command(job_name(written % 500), job_spec(written)))
            written += 1
        look()
        time.sleep(0.1)
    return 100 * (time.process_time() - cpu_s) / past_s


def _lost_s(plane: ControlPlane) -> float:
    outlook = plane.status().outlook
    assert outlook is not None
    return max(outlook.seconds.values(), default=float(day.DAY_S))


def _pieces(bucket: Path) -> dict[str, int]:
    return {path.name: path.stat().st_size for path in bucket.glob("*/changes/*.piece")}


def _count_requests() -> Any:
    """From now on each request of this process counts."""
    numbers, send = count(), urllib3.HTTPConnectionPool.urlopen

    def urlopen(*arguments: Any, **named: Any) -> Any:
        next(numbers)
        return send(*arguments, **named)

    urllib3.HTTPConnectionPool.urlopen = urlopen  # type: ignore[method-assign]
    return numbers


def _applying() -> dict[str, float]:
    """What the engine's thread pays for a write; the best of some rounds."""
    specs = [pack_canonical(job_spec(number)) for number in range(APPLIED)]
    puts = [PutJob(job_name(n % 500), spec, {}, None) for n, spec in enumerate(specs)]
    best = {"write_us": float("inf"), "noted_us": float("inf")}
    for _ in range(ROUNDS):
        for name in best:
            machine, now_ms = StateMachine(), time.time_ns() // 1_000_000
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


def _restored(folder: Path) -> dict[str, float]:
    generate_key_file(folder / "key")
    (folder / "far").mkdir()
    in_new_process(day.fill, folder, Storage("local", "far", path=folder / "far"), PER_S)
    config = folder / "server.yaml"
    config.write_text(
        f"cluster: {{name: {CLUSTER}}}\n"
        f"node: {{name: node-1, data_dir: {folder / 'node'}}}\n"
        f"backup: {{encryption_key_file: {folder / 'key'},"
        f" storage: {{type: local, name: far, path: {folder / 'far'}}}}}\n"
    )
    command = ["env", f"HEROCTL_CONFIG={config}", sys.executable, "-m", "heroctl_cli"]
    command += ["snapshot", "restore", "--latest", "--yes", "--confirm-cluster", CLUSTER]
    started, before = time.monotonic(), os.times()
    restore_mb = peak_of(command)
    taken_s, after = time.monotonic() - started, os.times()
    cpu_s = sum(after[2:4]) - sum(before[2:4])  # of children
    return {"restore_s": taken_s, "restore_cpu_s": cpu_s, "restore_mb": restore_mb}
