"""Backups and restores in rounds that alternate between this checkout, a release and etcd.

Each version starts each round from a copy of the same data directory, with its own server and CLI.
The client that writes and verifies is always this checkout's.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, nullcontext
from typing import Final

from benchmarks.helpers import etcd
from benchmarks.helpers import sized_operations as operations
from benchmarks.helpers.baseline import Environment, order_for_round
from benchmarks.helpers.report import Line
from benchmarks.helpers.sized_cluster import SizedCluster, create_cluster
from benchmarks.helpers.sized_etcd import measure_etcd, run_filled_etcd
from benchmarks.helpers.sized_floor import build_chunks, measure_floor
from benchmarks.helpers.sized_operations import Figures
from benchmarks.helpers.sized_state import SizedState
from benchmarks.helpers.write_workloads import medians, prefixed

OPERATIONS: Final = {
    "snapshot": operations.measure_snapshot,
    "test": operations.measure_restore_test,
    "writes": operations.measure_writes_during_backup,
    "online": operations.measure_online_restore,
    "offline": operations.measure_offline_restore,
}
_COMPARED: Final = (
    Line("snapshot_s", "backup run", "s"),
    Line("test_s", "restore test", "s"),
    Line("online_s", "online restore", "s"),
    Line("offline_s", "offline restore and start", "s"),
    Line("snapshot_mb", "peak memory of a backup run", "MB"),
    Line("test_mb", "peak memory of a restore test", "MB"),
    Line("online_mb", "peak memory of an online restore", "MB"),
    Line("offline_mb", "peak memory of an offline restore", "MB"),
    Line("writes_p99_ms", "p99 of writes during a backup", "ms"),
)
REFERENCE_LINES: Final = (
    Line("etcd_save_s", "etcd: snapshot save", "s"),
    Line("etcd_save_ratio", "  HeroCtl's backup run / etcd", "x"),
    Line("etcd_restore_s", "etcd: restore and start", "s"),
    Line("etcd_restore_ratio", "  HeroCtl's offline restore and start / etcd", "x"),
    Line("floor_s", "floor: compress, encrypt, hash, write, read back", "s"),
    Line("floor_ratio", "  HeroCtl's backup run / floor", "x"),
)
# The keys of each ratio's numerator and denominator.
_RATIOS: Final = {
    **{f"{line.key}_ratio": (line.key, f"baseline_{line.key}") for line in _COMPARED},
    "etcd_save_ratio": ("snapshot_s", "etcd_save_s"),
    "etcd_restore_ratio": ("offline_s", "etcd_restore_s"),
    "floor_ratio": ("snapshot_s", "floor_s"),
}


def list_lines() -> Iterator[Line]:
    """Yield the lines for the figures of `measure_rounds`."""
    for line in _COMPARED:
        yield Line(f"{line.key}_ratio", f"{line.text} / baseline", "x")
        yield Line(line.key, "  HeroCtl", line.unit)
        yield Line(f"baseline_{line.key}", "  baseline", line.unit)
    yield from REFERENCE_LINES


def add_ratios(figures: Figures) -> Figures:
    """Return `figures` with every ratio of which both sides were measured."""
    return figures | {
        key: figures[ours] / figures[theirs]
        for key, (ours, theirs) in _RATIOS.items()
        if ours in figures and theirs in figures
    }


@contextmanager
def prepare_references(state: SizedState) -> Iterator[Callable[[], Figures]]:
    """Yield a function that measures the floor, and etcd if it is installed."""
    chunks = build_chunks(state)
    with run_filled_etcd(state) if etcd.program() else nullcontext() as source:

        def measure() -> Figures:
            figures = prefixed("etcd", measure_etcd(source, state)) if source else {}
            return figures | prefixed("floor", measure_floor(chunks))

        yield measure


def measure_rounds(
    state: SizedState, parts: Collection[str], baseline: Environment, rounds: int
) -> Figures:
    """Return the median of each figure, and of each round's ratios."""
    versions = [("", None), ("baseline_", baseline)]
    results = []
    with create_cluster(state) as cluster, prepare_references(state) as measure_references:
        for number in range(rounds):
            print(f"round {number + 1} of {rounds}", file=sys.stderr)
            figures: Figures = {}
            for prefix, environment in order_for_round(versions, number):
                cluster.nodes.environment = environment
                measured = _measure_version(cluster, parts)
                figures |= {prefix + key: value for key, value in measured.items()}
            results.append(add_ratios(figures | measure_references()))
    return medians(results)


def _measure_version(cluster: SizedCluster, parts: Collection[str]) -> Figures:
    figures: Figures = {}
    with cluster.discard_changes():
        operations.measure_start(cluster)
        for part, measure in OPERATIONS.items():
            if part == "online" and part in parts:
                operations.forget_archives(cluster)
            if part in parts or part == "snapshot":  # The others need the snapshot.
                figures |= prefixed(part, measure(cluster))
    return figures
