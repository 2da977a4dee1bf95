"""How long a node that was killed, and missed 16 000 writes, takes until it has the last of them.

A follower of three, from the start of its process: `heroctl server`, so Python's start and reading
server.yaml are included, beside etcd. TLS between the nodes of both. Each round has a new cluster,
and the sides take turns. The node is asked for the last row, without its leader, each 10 ms.
"""

from __future__ import annotations

import base64
import time
from collections.abc import Callable
from typing import Final

from benchmarks import etcd
from benchmarks.bench_commits import over_http
from benchmarks.bench_etcd import over_gateway
from benchmarks.cluster import serving
from benchmarks.load import Put, blocking, medians, prefixed
from benchmarks.report import Line, show
from heroctl_core import Client
from heroctl_core.errors import CommandRejected, HeroctlError

ROUNDS: Final = 7
MISSED: Final = (16, 1000)  # clients and writes of each while the node is gone
_LAST: Final = "last"
_EVERY_S: Final = 0.01
_MOST_S: Final = 60.0

LINES: Final = (
    Line("level_s", "until it has the last write", "s"),
    Line("longest_s", "  the longest of all", "s"),
    Line("answers_s", "  until it answers at all", "s"),
    Line("etcd_level_s", "etcd: until it has the last write", "s"),
    Line("etcd_longest_s", "  the longest of all", "s"),
    Line("etcd_answers_s", "  until it answers at all", "s"),
    Line("ratio", "ratio to etcd", "", at_most=1.0),
)


def main(as_json: bool) -> int:
    """Prints the figures of both sides; medians of ROUNDS rounds."""
    ours, theirs = [], []
    for _ in range(ROUNDS):
        ours.append(_ours())
        if etcd.program():
            theirs.append(_theirs())
    figures = _summary(ours)
    if theirs:
        figures |= prefixed("etcd", _summary(theirs))
        figures["ratio"] = figures["level_s"] / figures["etcd_level_s"]
    notes = [] if theirs else [etcd.MISSING]
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _summary(rounds: list[dict[str, float]]) -> dict[str, float]:
    return medians(rounds) | {"longest_s": max(each["level_s"] for each in rounds)}


def _ours() -> dict[str, float]:
    with serving(3, tls=True) as nodes:
        leader = nodes.leader()
        name = next(name for name in nodes.names if name != leader)
        nodes.kill(name)
        _miss(lambda: over_http(nodes.socket(leader)))
        with Client(f"unix:{nodes.socket(name)}", fail_fast=True) as client:

            def has_last() -> bool:
                try:
                    client.get(f"/v1/jobs/{_LAST}", {"consistency": "stale"})
                except CommandRejected:
                    return False
                return True

            return _return(lambda: nodes.start(name), has_last)


def _theirs() -> dict[str, float]:
    with etcd.running(3, tls=True) as cluster:
        name, address = next(iter(cluster.followers().items()))
        cluster.kill(name)
        _miss(lambda: over_gateway(cluster.leader))
        asked = {"key": base64.b64encode(_LAST.encode()).decode(), "serializable": True}
        return _return(
            lambda: cluster.start(name),
            lambda: "kvs" in etcd.Connection(address).post("/v3/kv/range", asked),
        )


def _miss(connect: Callable[[], Put]) -> None:
    blocking(connect, *MISSED)
    connect()(_LAST)


def _return(start: Callable[[], None], has_last: Callable[[], bool]) -> dict[str, float]:
    """Seconds until the node answers, and until it has the last row."""
    figures: dict[str, float] = {}
    started = time.monotonic()
    start()
    while time.monotonic() < started + _MOST_S:
        try:
            is_level = has_last()
        except (HeroctlError, OSError, RuntimeError):
            pass  # it does not answer yet
        else:
            taken_s = time.monotonic() - started
            figures.setdefault("answers_s", taken_s)
            if is_level:
                return figures | {"level_s": taken_s}
        time.sleep(_EVERY_S)
    raise TimeoutError(f"the node is not level after {_MOST_S:g} s")
