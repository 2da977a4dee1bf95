"""How fast HeroCtl and etcd recover from bad networks and disks.

Each situation gets new clusters of three nodes in network namespaces, with TLS on all connections,
an election timeout of 1 s and a round trip of 30 ms between the nodes. The clusters are nearly
idle, so they are measured at the same time. This needs root, gcc and strace.

Healthy disks sync instantly. Writes are tried through every node on new connections, with a timeout
of 0.5 s. etcd's watches and locks use `etcdctl`.
"""

from __future__ import annotations

import argparse
import base64
import os
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Final

from benchmarks.helpers import etcd
from benchmarks.helpers.network_targets import (
    NODES,
    REQUEST_ERRORS,
    EtcdServers,
    HeroctlServers,
    HeroctlServices,
    Target,
)
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.write_workloads import medians, prefixed
from tests.harness.injectors.emulated_cluster import CLIENT
from tests.harness.injectors.emulated_network import links_between
from tests.harness.polling import wait

_PEER_LINKS: Final = links_between(NODES, NODES)
_RTT_S: Final = 0.03
_LIMIT_S: Final = 30.0
_PARTITION_S: Final = scale(60.0, small=2.0)
_SLOW_DISK_S: Final = scale(30.0, small=1.0)  # A lock that is not renewed expires in this time.
_ATTEMPT_S: Final = 0.5
_LARGE_WRITES: Final = scale(8, small=1)
# Connections that are still being opened would escape a fault.
_SETTLE_S: Final = scale(3.0, small=0.5)

Figures = dict[str, float]


def _measure_dead_connections(target: Target, _leader: str) -> Figures:
    target.network.forget_connections(_PEER_LINKS)
    return _time_until_writable(target)


def _measure_partition(target: Target, _leader: str) -> Figures:
    target.network.cut(_PEER_LINKS)
    time.sleep(_PARTITION_S)
    target.network.shape(_PEER_LINKS, rtt_s=_RTT_S)
    return _time_until_writable(target)


def _measure_large_writes(
    target: Target, leader: str, *, rtt_s: float, loss: float, uplink_mbit: float | None
) -> Figures:
    term = target.read_term(leader)
    target.network.shape(_PEER_LINKS, rtt_s=rtt_s, loss=loss, uplink_mbit=uplink_mbit)
    values = [base64.b64encode(os.urandom(135_000)).decode() for _ in range(_LARGE_WRITES)]
    failed = sum(not _try_write(target, leader, value, _LIMIT_S) for value in values)
    return {"failed": failed, "elections": max(map(target.read_term, NODES)) - term}


def _measure_slow_disk(target: Target, leader: str) -> Figures:
    healthy = [node for node in NODES if node != leader]
    locks = [target.hold_lock(node) for node in healthy]
    with _keep_writing(target, healthy):
        target.slow_down_disk(leader, 2.0)
        took_s = _time_until(lambda: target.find_leader(healthy[0]) in healthy)
        time.sleep(max(0.0, _SLOW_DISK_S - took_s))
        return {"s": took_s, "lost_locks": sum(is_lost() for is_lost in locks)}


def _measure_watch(target: Target, leader: str) -> Figures:
    node, other = (name for name in NODES if name != leader)
    values: list[str] = []
    other_links = links_between([CLIENT], [leader, other])
    target.network.cut(other_links)  # This makes the client choose `node`.
    threading.Thread(target=values.extend, args=[target.watch()], daemon=True).start()
    wait(lambda: _try_write(target, node, "opened", _LIMIT_S) and "opened" in values)
    target.network.shape(other_links)
    time.sleep(_SETTLE_S)
    target.write(leader, "before", _LIMIT_S)
    wait(lambda: "before" in values)
    target.network.cut(links_between([node], target.network.ips))
    target.write(leader, "after", _LIMIT_S)
    return {"s": _time_until(lambda: "after" in values)}


SITUATIONS: Final[dict[str, Callable[[Target, str], Figures]]] = {
    "connections": _measure_dead_connections,
    "partition": _measure_partition,
    "narrow": partial(_measure_large_writes, rtt_s=_RTT_S, loss=0.0, uplink_mbit=2),
    "lossy": partial(_measure_large_writes, rtt_s=0.15, loss=0.01, uplink_mbit=None),
    "disk": _measure_slow_disk,
    "watch": _measure_watch,
}


def _list_lines(key: str, text: str, unit: str, at_most: float) -> list[Line]:
    return [
        Line(f"heroctl_{key}", text, unit, at_most),
        Line(f"embedded_{key}", "  embedded nodes", unit, at_most),
        Line(f"etcd_{key}", "  etcd", unit),
    ]


LINES: Final = (
    *_list_lines("connections_s", "all connections die silently: writes resume", "s", 10),
    Line("connections_ratio", "  ratio to etcd", "", at_most=1),
    *_list_lines("partition_s", "a partition of 60 s ends: writes resume", "s", 6),
    *_list_lines("narrow_elections", "180 kB writes at 2 Mbit/s: elections", "", 0),
    *_list_lines("narrow_failed", "180 kB writes at 2 Mbit/s: failed", "", 0),
    *_list_lines("lossy_elections", "180 kB writes at 150 ms, 1% loss: elections", "", 0),
    *_list_lines("lossy_failed", "180 kB writes at 150 ms, 1% loss: failed", "", 0),
    *_list_lines("disk_s", "the leader's syncs take 2 s: a new leader", "s", 6),
    *_list_lines("disk_lost_locks", "the leader's syncs take 2 s: other locks lost", "", 0),
    *_list_lines("watch_s", "a watch's node loses power: the next change", "s", 8),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the options of `main`."""
    parser.add_argument("--only", nargs="+", choices=SITUATIONS, default=list(SITUATIONS))
    parser.add_argument("--rounds", type=int, default=1, help="rounds of each situation (1)")


def main(as_json: bool, *, only: Sequence[str], rounds: int) -> int:
    """Print the medians of both systems."""
    if os.geteuid() != 0:
        raise SystemExit("network namespaces need root: run sudo scripts/bench network")
    figures: Figures = {}
    for situation in only:
        figures |= medians([_measure_round(situation) for _ in range(rounds)])
    if etcd_s := figures.get("etcd_connections_s"):
        figures["connections_ratio"] = figures["heroctl_connections_s"] / etcd_s
    notes = [etcd.describe_version()]
    if _LIMIT_S in figures.values():
        notes.append(f"{_LIMIT_S:g} s means that it did not happen within that time")
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _measure_round(situation: str) -> Figures:
    def measure(system: str, target: Target) -> Figures:
        with target.network.enter(CLIENT):
            target.network.shape(_PEER_LINKS, rtt_s=_RTT_S)
            time.sleep(_SETTLE_S)
            for node in NODES:
                wait(partial(_try_write, target, node, "healthy", _LIMIT_S))
            leader = wait(lambda: target.find_leader(NODES[0]))
            with target.clients:  # They must close while this thread is inside the network.
                return prefixed(f"{system}_{situation}", SITUATIONS[situation](target, leader))

    with ExitStack() as stack, ThreadPoolExecutor() as pool:
        targets: dict[str, Target] = {"heroctl": HeroctlServers(stack)}
        if situation == "disk":
            targets["embedded"] = HeroctlServices(stack)
        if etcd.program():
            targets["etcd"] = EtcdServers(stack)
        results = pool.map(measure, targets, targets.values())
        return {key: value for figures in results for key, value in figures.items()}


def _try_write(target: Target, node: str, value: str, timeout_s: float) -> bool:
    try:
        target.write(node, value, timeout_s)
    except REQUEST_ERRORS:
        return False
    return True


@contextmanager
def _keep_writing(target: Target, nodes: Sequence[str]) -> Iterator[threading.Event]:
    """Write through each of `nodes` during the block. The first success sets the event."""
    succeeded = threading.Event()
    stopped = threading.Event()

    def write_repeatedly(node: str) -> None:
        while not stopped.wait(0.1):
            if _try_write(target, node, str(time.monotonic()), _ATTEMPT_S):
                succeeded.set()

    with ThreadPoolExecutor(len(nodes)) as pool:
        writers = [pool.submit(write_repeatedly, node) for node in nodes]
        try:
            yield succeeded
        finally:
            stopped.set()
    for writer in writers:
        writer.result()


def _time_until_writable(target: Target) -> Figures:
    with _keep_writing(target, NODES) as succeeded:
        return {"s": _time_until(succeeded.is_set)}


def _time_until(condition: Callable[[], bool]) -> float:
    """Return the seconds until `condition` holds, or `_LIMIT_S` if that takes longer."""
    started_s = time.monotonic()
    while not condition() and time.monotonic() - started_s < _LIMIT_S:
        time.sleep(0.05)
    return min(_LIMIT_S, time.monotonic() - started_s)
