"""How writes from a process with an embedded leader compare with writes to etcd.

Both run on the same disk, with fsync, 256-byte values and peer TLS with the same kind of
certificates. HeroCtl's writes use ControlPlane in the leader's process and include the state
machine. etcd's use its JSON gateway from the same Python threads. The gateway has no pipelining, so
pipelined writes are compared with `check perf --load=xl`, a Go program with 1000 clients. The
benchmark `etcd` is the like-for-like comparison.
"""

from __future__ import annotations

import statistics
from collections.abc import Callable
from pathlib import Path
from typing import Final

from benchmarks.helpers import etcd
from benchmarks.helpers.cluster import keep_to_one_core, run_on_leader
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.socket_writer import connect_http
from benchmarks.helpers.write_workloads import (
    Put,
    blocking,
    make_value,
    medians,
    pipelined,
    prefixed,
)
from heroctl_core import ControlPlane

RUNS: Final = scale(3, small=1)  # A virtual machine's speed changes from minute to minute.
ROUNDS: Final = scale(5, small=1)
PIPELINED: Final = scale(30_000, small=500)
# Writes per client: (HeroCtl, etcd).
CLIENTS: Final = scale(
    {1: (1000, 500), 16: (300, 150), 64: (150, 75)}, small={1: (5, 5), 16: (5, 5), 64: (5, 5)}
)

LINES: Final = (
    Line("pipelined_per_s", "pipelined, 2000 in flight", "commits/s"),
    Line("etcd_check_perf_per_s", "etcd: check perf --load=xl", "commits/s"),
    Line("pipelined_ratio", "pipelined / etcd", ""),
    Line("clients64_per_s", "64 clients", "commits/s"),
    Line("etcd_clients64_per_s", "etcd: 64 clients", "commits/s"),
    Line("clients64_ratio", "64 clients / etcd", ""),
    Line("clients16_per_s", "16 clients", "commits/s"),
    Line("etcd_clients16_per_s", "etcd: 16 clients", "commits/s"),
    Line("clients16_ratio", "16 clients / etcd", ""),
    Line("clients16_p99_ms", "16 clients, p99", "ms"),
    Line("etcd_clients16_p99_ms", "etcd: 16 clients, p99", "ms"),
    Line("clients1_p50_ms", "1 client, p50", "ms"),
    Line("etcd_clients1_p50_ms", "etcd: 1 client, p50", "ms"),
    Line("clients1_p50_ratio", "1 client, p50 / etcd", ""),
    Line("clients1_p99_ms", "1 client, p99", "ms"),
    Line("etcd_clients1_p99_ms", "etcd: 1 client, p99", "ms"),
    Line("http_clients64_per_s", "over HTTP, 64 clients", "commits/s"),
    Line("http_clients1_p50_ms", "over HTTP, 1 client, p50", "ms"),
)


def main(as_json: bool) -> int:
    """Print the figures of both systems, as medians of RUNS runs of ROUNDS rounds."""
    figures = medians([_measure_both() for _ in range(RUNS)])
    notes = ["HeroCtl's leader is pinned to one core: docs/how-to/embedding.md, busy threads"]
    if etcd.program() is None:
        notes.append(etcd.MISSING)
    else:
        figures |= {
            "pipelined_ratio": figures["pipelined_per_s"] / figures["etcd_check_perf_per_s"],
            "clients1_p50_ratio": figures["clients1_p50_ms"] / figures["etcd_clients1_p50_ms"],
            "clients16_ratio": figures["clients16_per_s"] / figures["etcd_clients16_per_s"],
            "clients64_ratio": figures["clients64_per_s"] / figures["etcd_clients64_per_s"],
        }
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _measure_both() -> dict[str, float]:
    figures = run_on_leader(_measure_heroctl, outside=_measure_http, tls=True)
    return figures | (_measure_etcd() if etcd.program() else {})


def _measure_heroctl(plane: ControlPlane) -> dict[str, float]:
    keep_to_one_core()

    def connect() -> Put:
        return lambda name: plane.jobs.put(name, make_value())

    rounds = _measure_rounds(connect, ours=True)
    rate = statistics.median(pipelined(plane, PIPELINED) for _ in range(ROUNDS))
    return rounds | {"pipelined_per_s": rate}


def _measure_etcd() -> dict[str, float]:
    with etcd.running(3, tls=True) as cluster:

        def connect() -> Put:
            return etcd.connect_gateway(cluster.leader)

        figures = _measure_rounds(connect, ours=False)
        figures["check_perf_per_s"] = cluster.check_perf(scale("xl", small="s"))
    return prefixed("etcd", figures)


def _measure_rounds(connect: Callable[[], Put], *, ours: bool) -> dict[str, float]:
    blocking(connect, 1, 200)
    rounds = []
    for _ in range(ROUNDS):
        figures: dict[str, float] = {}
        for clients, counts in CLIENTS.items():
            figures |= blocking(connect, clients, counts[0] if ours else counts[1])
        rounds.append(figures)
    return medians(rounds)


def _measure_http(path: Path) -> dict[str, float]:
    """Measure HTTP writes from this process to the Unix socket at `path`."""

    def connect() -> Put:
        return connect_http(path)

    blocking(connect, 1, 100)
    rounds = [
        blocking(connect, 1, scale(500, small=5)) | blocking(connect, 64, scale(50, small=5))
        for _ in range(ROUNDS)
    ]
    return prefixed("http", medians(rounds))
