"""How long it takes after the leader dies until another node acknowledges a write.

The leader of three nodes is killed with SIGKILL. A writer alternates between the other two, with a
0.1 s timeout per attempt. etcd runs with the same election timeout, and both use peer TLS. A
requested leader transfer is measured for HeroCtl only. With `--baseline`, the latest release is
measured too, as pure Python, in alternating rounds.
"""

from __future__ import annotations

import argparse
import http.client
import itertools
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from statistics import median
from typing import Any, Final

from benchmarks import etcd
from benchmarks.cluster import Serving, serving
from benchmarks.report import Line, show
from heroctl_core import Client
from heroctl_core.errors import HeroctlError
from tests.harness.releases import LATEST, install_release

_ROUNDS: Final = 7
_TRY_S: Final = 0.1
_MOST_S: Final = 60.0
_TIMEOUTS_MS: Final = (1000, 300)

LINES: Final = (
    Line("ours_1000_s", "election timeout 1000 ms", "s"),
    Line("ours_1000_worst_s", "  worst case", "s"),
    Line("etcd_1000_s", "  etcd", "s"),
    Line("ratio_1000", "  ratio to etcd", "", at_most=1.0),
    Line("released_1000_s", "  the latest release", "s"),
    Line("ours_300_s", "election timeout 300 ms", "s", at_most=0.6),
    Line("ours_300_worst_s", "  worst case", "s"),
    Line("etcd_300_s", "  etcd", "s"),
    Line("ratio_300", "  ratio to etcd", "", at_most=1.0),
    Line("released_300_s", "  the latest release", "s"),
    Line("transfer_s", "leader transfer by command, over HTTP", "s"),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the options of `main`."""
    parser.add_argument("--baseline", action="store_true", help="also measure the latest release")


def main(as_json: bool, *, baseline: bool = False) -> int:
    """Print the medians and the worst cases."""
    notes = [] if etcd.program() else [etcd.MISSING]
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as directory:
        figures = _measure_failover(install_release(LATEST, Path(directory)) if baseline else None)
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _measure_failover(release: Path | None) -> dict[str, float]:
    """Measure failover for HeroCtl, for an installed `release` of it, and for etcd."""
    figures: dict[str, float] = {}
    for election_ms in _TIMEOUTS_MS:
        with ExitStack() as stack:
            clusters = [
                stack.enter_context(serving(3, tls=True, election_ms=election_ms, release=each))
                for each in ([None, release] if release else [None])
            ]
            rounds = [[_time_heroctl_failover(nodes) for nodes in clusters] for _ in range(_ROUNDS)]
            figures["transfer_s"] = median(_time_transfer(clusters[0]) for _ in range(_ROUNDS))
        ours, *released = zip(*rounds, strict=True)
        if released:
            figures[f"released_{election_ms}_s"] = median(released[0])
        figures[f"ours_{election_ms}_s"] = median(ours)
        figures[f"ours_{election_ms}_worst_s"] = max(ours)
        if etcd.program() is None:
            continue
        with etcd.running(3, tls=True, election_ms=election_ms) as others:
            theirs = median(_time_etcd_failover(others) for _ in range(_ROUNDS))
        figures[f"etcd_{election_ms}_s"] = theirs
        figures[f"ratio_{election_ms}"] = median(ours) / theirs
    return figures


def _time_heroctl_failover(nodes: Serving) -> float:
    """Return the seconds for one failover, then restart the killed node."""
    old = nodes.leader()
    targets = [f"unix:{nodes.socket(name)}" for name in nodes.names if name != old]
    nodes.kill(old)
    took_s = _time_until_written(lambda number: _write(targets[number % 2]))
    nodes.start(old)
    nodes.leader()
    time.sleep(1.0)  # Let the node catch up.
    return took_s


def _write(target: str) -> None:
    body = {"spec": {"value": "x" * 256}}
    with Client(target, fail_fast=True).within(_TRY_S) as client:
        client.request("PUT", "/v1/jobs/failover", body=body)


def _time_transfer(nodes: Serving) -> float:
    """Return the seconds that an operator waits for a leader transfer."""
    follower = next(name for name in nodes.names if name != nodes.leader())
    with Client(f"unix:{nodes.socket(follower)}", fail_fast=True) as client:
        started = time.perf_counter()
        client.request("POST", "/v1/cluster/transfer-leader", body={"to": follower})
        took_s = time.perf_counter() - started
    nodes.leader()
    return took_s


def _time_etcd_failover(others: etcd.Etcd) -> float:
    old, addresses = others.leader_name(), list(others.followers().values())
    others.kill(old)
    took_s = _time_until_written(lambda number: _put(addresses[number % 2]))
    others.start(old)
    time.sleep(1.0)
    others.wait()
    return took_s


def _put(address: str) -> None:
    connection = etcd.Connection(address, _TRY_S)
    try:
        connection.put("failover", b"x" * 256)
    finally:
        connection.close()


def _time_until_written(write: Callable[[int], Any]) -> float:
    """Return the seconds until a write attempt succeeds."""
    started = time.perf_counter()
    for number in _iter_attempts(started):
        try:
            write(number)
        except (HeroctlError, OSError, http.client.HTTPException, RuntimeError):
            continue
        return time.perf_counter() - started
    raise TimeoutError(f"no node accepted a write within {_MOST_S:g} s")


def _iter_attempts(started: float) -> Iterator[int]:
    for number in itertools.count():
        if time.perf_counter() - started > _MOST_S:
            return
        yield number
        time.sleep(0.002)
