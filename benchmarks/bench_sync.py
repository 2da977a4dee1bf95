"""How long a log sync takes on this disk under sustained load.

The log is filled as a leader fills it: one 64 KiB entry and one fdatasync per iteration, 300 times
per second, which is about the pipelined rate. Periodic compaction keeps creating and deleting
segments. The time covers all of `RaftLog.sync`, and is compared with a bare fdatasync of the same
bytes in a preallocated file.
"""

from __future__ import annotations

import os
import shutil
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from benchmarks.report import Line, percentile, show
from heroctl_core.limits import KIB
from heroctl_core.raft.log.entry_log import SEGMENT_BYTES, RaftLog
from heroctl_core.raft.log.records import DumpRef

ENTRY: Final = os.urandom(64 * KIB)
TURNS: Final = 9_000
TURN_S: Final = 1 / 300
DUMP_EVERY: Final = 1_000  # Compact every 62 MiB, as the engine does.
LINES: Final = (
    Line("sync_p50_ms", "one log sync, p50", "ms"),
    Line("sync_p99_ms", "p99", "ms"),
    Line("sync_p999_ms", "p99.9", "ms"),
    Line("sync_max_ms", "longest", "ms"),
    Line("bare_p50_ms", "a bare fdatasync of the same bytes, p50", "ms"),
    Line("bare_p99_ms", "p99", "ms"),
    Line("bare_p999_ms", "p99.9", "ms"),
    Line("bare_max_ms", "longest", "ms"),
)


def main(as_json: bool) -> int:
    """Print the figures of two 30 s runs."""
    folder = Path(tempfile.mkdtemp(prefix="heroctl-sync-", dir=os.environ.get("HEROCTL_BENCH_DIR")))
    try:
        figures = _compute_percentiles("sync", _time_log_syncs(folder / "log"))
        figures |= _compute_percentiles("bare", _time_bare_syncs(folder / "bare"))
    finally:
        shutil.rmtree(folder)
    question = (__doc__ or "").partition("\n")[0]
    return show(question, LINES, figures, as_json=as_json, notes=[f"{TURNS} syncs each"])


def _compute_percentiles(name: str, times_s: list[float]) -> dict[str, float]:
    shares = {"p50": 0.5, "p99": 0.99, "p999": 0.999, "max": 1.0}
    return {f"{name}_{key}_ms": percentile(times_s, at) * 1000 for key, at in shares.items()}


def _time_log_syncs(folder: Path) -> list[float]:
    log = RaftLog.create(folder)

    def turn(number: int) -> None:
        log.append(ENTRY, log.last_index + 1, 1)
        log.set_commit(log.last_index)
        log.sync()
        if number % DUMP_EVERY == DUMP_EVERY - 1:
            log.compact(DumpRef(log.last_index, 1, "0" * 64, "dump"), log.last_index - 100)

    try:
        return _time_at_steady_rate(turn)
    finally:
        log.close()


def _time_bare_syncs(path: Path) -> list[float]:
    fd = os.open(path, os.O_RDWR | os.O_CREAT)
    os.posix_fallocate(fd, 0, SEGMENT_BYTES)
    os.pwrite(fd, bytes(SEGMENT_BYTES), 0)
    os.fsync(fd)
    room = SEGMENT_BYTES - len(ENTRY)

    def turn(number: int) -> None:
        os.pwrite(fd, ENTRY, number * len(ENTRY) % room)
        os.fdatasync(fd)

    try:
        return _time_at_steady_rate(turn)
    finally:
        os.close(fd)


def _time_at_steady_rate(turn: Callable[[int], None]) -> list[float]:
    times_s: list[float] = []
    due_s = time.perf_counter()
    for number in range(TURNS):
        began_s = time.perf_counter()
        turn(number)
        times_s.append(time.perf_counter() - began_s)
        due_s += TURN_S
        time.sleep(max(0.0, due_s - time.perf_counter()))
    return times_s
