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
import time
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any, Final

from benchmarks.helpers import etcd
from benchmarks.helpers.baseline import add_baseline_argument, ensure_release_installed
from benchmarks.helpers.cluster import Serving, serving
from benchmarks.helpers.report import Line, show
from heroctl_core import Client
from heroctl_core.errors import HeroctlError
from tests.harness.releases import LATEST

_ROUNDS: Final = 15  # Election timers are random, so the median of a few rounds varies widely.
_TRY_S: Final = 0.1
_MOST_S: Final = 60.0
_TIMEOUTS_MS: Final = (1000, 300)

LINES: Final = (
    Line("ours_1000_s", "election timeout 1000 ms", "s"),
    Line("ours_1000_worst_s", "  worst case", "s"),
    Line("etcd_1000_s", "  etcd", "s"),
    Line("ratio_1000", "  ratio to etcd", "", at_most=1.0),
    Line(f"{LATEST}_1000_s", f"  release {LATEST}", "s"),
    Line("ours_300_s", "election timeout 300 ms", "s", at_most=0.6),
    Line("ours_300_worst_s", "  worst case", "s"),
    Line("etcd_300_s", "  etcd", "s"),
    Line("ratio_300", "  ratio to etcd", "", at_most=1.0),
    Line(f"{LATEST}_300_s", f"  release {LATEST}", "s"),
    Line("transfer_s", "leader transfer by command, over HTTP", "s"),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the options of `main`."""
    add_baseline_argument(parser)
    parser.add_argument("--rounds", type=int, default=_ROUNDS, help="failovers of each system")
    parser.add_argument(
        "--timeouts-ms", nargs="+", type=int, choices=_TIMEOUTS_MS, default=_TIMEOUTS_MS
    )


def main(as_json: bool, *, baseline: str | None, rounds: int, timeouts_ms: Sequence[int]) -> int:
    """Print the medians and the worst cases."""
    notes = [etcd.describe_version()]
    figures: dict[str, float] = {}
    releases = {baseline: ensure_release_installed(baseline, is_pure=True)} if baseline else {}
    for election_ms in timeouts_ms:
        figures |= _measure_failover(releases, election_ms, rounds)
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _measure_failover(
    releases: Mapping[str, Path], election_ms: int, rounds: int
) -> dict[str, float]:
    """Measure failover for HeroCtl, for its installed `releases`, and for etcd."""
    samples: defaultdict[str, list[float]] = defaultdict(list)
    with ExitStack() as stack:
        clusters = {
            name: stack.enter_context(serving(3, tls=True, election_ms=election_ms, release=path))
            for name, path in {"ours": None, **releases}.items()
        }
        trials = {name: partial(_time_heroctl_failover, nodes) for name, nodes in clusters.items()}
        if etcd.program():
            others = stack.enter_context(etcd.running(3, tls=True, election_ms=election_ms))
            trials["etcd"] = partial(_time_etcd_failover, others)
        for _ in range(rounds):
            for name, trial in trials.items():
                samples[name].append(trial())
            time.sleep(1.0)  # Let the restarted nodes catch up.
        figures = {"transfer_s": median(_time_transfer(clusters["ours"]) for _ in range(rounds))}
    figures |= {f"{name}_{election_ms}_s": median(each) for name, each in samples.items()}
    figures[f"ours_{election_ms}_worst_s"] = max(samples["ours"])
    if "etcd" in samples:
        figures[f"ratio_{election_ms}"] = median(samples["ours"]) / median(samples["etcd"])
    return figures


def _time_heroctl_failover(nodes: Serving) -> float:
    """Return the seconds for one failover, then restart the killed node."""
    old = nodes.leader()
    targets = [f"unix:{nodes.socket(name)}" for name in nodes.names if name != old]
    nodes.kill(old)
    took_s = _time_until_written(lambda number: _write(targets[number % 2]))
    nodes.start(old)
    nodes.leader()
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
    old = others.leader_name()
    addresses = list(others.followers().values())
    others.kill(old)
    took_s = _time_until_written(lambda number: _put(addresses[number % 2]))
    others.start(old)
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
