"""How long a killed follower takes to restart and catch up on 16,000 missed writes.

The time runs from the start of `heroctl server`, so it includes starting Python and reading
server.yaml. HeroCtl and etcd alternate, each with three nodes, peer TLS and a new cluster per
round. The follower is polled for the last row with a stale read every 10 ms.
"""

from __future__ import annotations

import base64
import time
from collections.abc import Callable
from typing import Final

from benchmarks import etcd
from benchmarks.bench_commits import connect_http
from benchmarks.bench_etcd import connect_gateway
from benchmarks.cluster import serving
from benchmarks.load import Put, blocking, medians, prefixed
from benchmarks.report import Line, show
from heroctl_core import Client
from heroctl_core.errors import CommandRejected, HeroctlError

ROUNDS: Final = 7
MISSED: Final = (16, 1000)  # Clients, and writes per client, while the node is down.
_LAST: Final = "last"
_EVERY_S: Final = 0.01
_MOST_S: Final = 60.0

LINES: Final = (
    Line("level_s", "until it has the last write", "s"),
    Line("longest_s", "  worst case", "s"),
    Line("answers_s", "  until its first response", "s"),
    Line("etcd_level_s", "etcd: until it has the last write", "s"),
    Line("etcd_longest_s", "  worst case", "s"),
    Line("etcd_answers_s", "  until its first response", "s"),
    Line("ratio", "ratio to etcd", "", at_most=1.5),
)


def main(as_json: bool) -> int:
    """Print the figures of both sides; medians of ROUNDS rounds."""
    ours, theirs = [], []
    for _ in range(ROUNDS):
        ours.append(_measure_heroctl())
        if etcd.program():
            theirs.append(_measure_etcd())
    figures = _summarize(ours)
    if theirs:
        figures |= prefixed("etcd", _summarize(theirs))
        figures["ratio"] = figures["level_s"] / figures["etcd_level_s"]
    notes = [] if theirs else [etcd.MISSING]
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _summarize(rounds: list[dict[str, float]]) -> dict[str, float]:
    return medians(rounds) | {"longest_s": max(item["level_s"] for item in rounds)}


def _measure_heroctl() -> dict[str, float]:
    with serving(3, tls=True) as nodes:
        leader = nodes.leader()
        name = next(name for name in nodes.names if name != leader)
        nodes.kill(name)
        _write_missed_rows(lambda: connect_http(nodes.socket(leader)))
        with Client(f"unix:{nodes.socket(name)}", fail_fast=True) as client:

            def has_last() -> bool:
                try:
                    client.get(f"/v1/jobs/{_LAST}", {"consistency": "stale"})
                except CommandRejected:
                    return False
                return True

            return _time_catch_up(lambda: nodes.start(name), has_last)


def _measure_etcd() -> dict[str, float]:
    with etcd.running(3, tls=True) as cluster:
        name, address = next(iter(cluster.followers().items()))
        cluster.kill(name)
        _write_missed_rows(lambda: connect_gateway(cluster.leader))
        requested = {"key": base64.b64encode(_LAST.encode()).decode(), "serializable": True}
        return _time_catch_up(
            lambda: cluster.start(name),
            lambda: "kvs" in etcd.Connection(address).post("/v3/kv/range", requested),
        )


def _write_missed_rows(connect: Callable[[], Put]) -> None:
    blocking(connect, *MISSED)
    connect()(_LAST)


def _time_catch_up(start: Callable[[], None], has_last: Callable[[], bool]) -> dict[str, float]:
    """Return the seconds until the node responds, and until it has the last row."""
    figures: dict[str, float] = {}
    started = time.monotonic()
    start()
    while time.monotonic() < started + _MOST_S:
        try:
            is_level = has_last()
        except (HeroctlError, OSError, RuntimeError):
            pass  # The node is not responding yet.
        else:
            taken_s = time.monotonic() - started
            figures.setdefault("answers_s", taken_s)
            if is_level:
                return figures | {"level_s": taken_s}
        time.sleep(_EVERY_S)
    raise TimeoutError(f"the node has not caught up after {_MOST_S:g} s")
