"""How long a killed follower takes to restart and catch up on 16,000 missed writes.

The time runs from the start of `heroctl server`, so it includes starting Python and reading
server.yaml. HeroCtl and etcd alternate, each with three nodes, peer TLS and a new cluster per
round. The follower is polled for the last row with a stale read every 10 ms.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Final

from benchmarks.helpers import etcd
from benchmarks.helpers.client_workloads import Measurements
from benchmarks.helpers.cluster import read_process_cpu_s, serving
from benchmarks.helpers.scale import scale
from benchmarks.helpers.socket_writer import connect_http
from benchmarks.helpers.write_workloads import Put, blocking
from heroctl_core import Client
from heroctl_core.errors import CommandRejected, HeroctlError, NoLeader

# Clients, and writes per client, while the node is down.
MISSED: Final = scale((16, 1000), small=(4, 20))
_LAST: Final = "last"
_EVERY_S: Final = 0.01
_MOST_S: Final = 60.0


def prepare_catch_up(_: ExitStack) -> Measurements:
    """Return the measurements, each of which starts its own cluster."""
    return _measure_heroctl, [_measure_etcd] if etcd.program() else []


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
                except (CommandRejected, NoLeader):
                    return False
                return True

            figures = _time_catch_up(lambda: nodes.start(name), has_last)
        return figures | {"node_cpu_s": read_process_cpu_s(nodes.process_ids()[name])}


def _measure_etcd() -> dict[str, float]:
    with etcd.running(3, tls=True) as cluster:
        name, address = next(iter(cluster.followers().items()))
        cluster.kill(name)
        _write_missed_rows(lambda: etcd.connect_gateway(cluster.leader))
        figures = _time_catch_up(
            lambda: cluster.start(name),
            lambda: etcd.Connection(address).get(_LAST, is_stale=True) is not None,
        )
        return figures | {"node_cpu_s": read_process_cpu_s(cluster.process_ids()[name])}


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
                return figures | {"value": taken_s}
        time.sleep(_EVERY_S)
    raise TimeoutError(f"the node has not caught up after {_MOST_S:g} s")
