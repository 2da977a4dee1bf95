"""How long writes wait while the leader saves a backup or Raft snapshot of a million rows.

Three nodes each hold a million 256-byte rows. Eight threads in the leader's process write
continuously across the state, which forces copy-on-write of the shards.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

from benchmarks.busy import measure_while_writing
from benchmarks.cluster import run_on_leader
from benchmarks.filled import NEARLY_FULL
from benchmarks.load import medians, prefixed
from benchmarks.report import Line, show
from heroctl_core.control_plane import ControlPlane

ROUNDS: Final = 3
WRITERS: Final = 8
IDLE_S: Final = 5.0
LINES: Final = (
    Line("idle_p99_ms", "p99 of writes, no other load", "ms"),
    Line("snapshot_p99_ms", "p99 of writes while a snapshot is taken", "ms", at_most=50),
    Line("dump_p99_ms", "p99 of writes while a Raft snapshot is written", "ms", at_most=50),
    Line("idle_p50_ms", "p50, no other load", "ms"),
    Line("snapshot_p50_ms", "p50, snapshot", "ms"),
    Line("dump_p50_ms", "p50, Raft snapshot", "ms"),
    Line("idle_max_ms", "longest, no other load", "ms"),
    Line("snapshot_max_ms", "longest, snapshot", "ms"),
    Line("dump_max_ms", "longest, Raft snapshot", "ms"),
    Line("idle_per_s", "writes, no other load", "commits/s"),
    Line("snapshot_per_s", "writes, snapshot", "commits/s"),
    Line("dump_per_s", "writes, Raft snapshot", "commits/s"),
    Line("snapshot_s", "snapshot duration", "s"),
    Line("dump_s", "Raft snapshot duration", "s"),
)


def main(as_json: bool) -> int:
    """Print the figures: medians of ROUNDS rounds."""
    figures = run_on_leader(_measure_pauses, rows=NEARLY_FULL)
    notes = [f"{WRITERS} blocking writers in the leader's process; times as the writer sees them"]
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _measure_pauses(plane: ControlPlane) -> dict[str, Any]:
    works: dict[str, Callable[[], None]] = {
        "idle": lambda: time.sleep(IDLE_S),
        "snapshot": lambda: _save(plane),
        "dump": lambda: force_raft_snapshot(plane),
    }
    rounds = []
    for _ in range(ROUNDS):
        figures: dict[str, float] = {}
        for name, work in works.items():
            found, _ = measure_while_writing(plane, NEARLY_FULL, work, threads=WRITERS)
            figures |= prefixed(name, found)
        rounds.append(figures)
    return medians(rounds)


def _save(plane: ControlPlane) -> None:
    target = plane.config.node.data_dir.with_name("snap.tar.gz")
    plane.snapshot.save(target, overwrite=True)


def force_raft_snapshot(plane: ControlPlane) -> None:
    """Force a Raft snapshot instead of waiting for the engine, and wait until it exists."""
    runtime = plane._runtime
    before = _list_dumps(plane)
    assert runtime.node is not None
    runtime.call(runtime.node.begin_dump).result()
    while _list_dumps(plane) == before:
        time.sleep(0.01)


def _list_dumps(plane: ControlPlane) -> tuple[Path, ...]:
    return tuple(plane.config.node.data_dir.glob("generations/*/dumps/*.dump"))
