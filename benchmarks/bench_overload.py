"""How three nodes, and three etcd nodes, behave under ten times the load that they can serve.

For each kind of load, a few clients that never pause find the leader's peak. Then ten times as many
clients as it served requests per second each want one request per second. They obey Retry-After
and give up after five seconds, so the load that they really offer is reported too. Useful
throughput counts the responses that arrive in time, or for watches the delivered events. A lock
holder with a TTL of 5 s and an agent use the same node. etcd is reached through its JSON gateway.

The loads are lists, watches, lock waiters and writes, each with at most 8,000 clients. The rate
limit of their token is lifted.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Sequence
from typing import Final

from benchmarks.helpers import etcd
from benchmarks.helpers.cluster import run_in_new_process
from benchmarks.helpers.load_generator import Crowd, run_crowds
from benchmarks.helpers.overload_targets import (
    ROWS,
    WAITERS,
    WAITERS_PER_REQUEST,
    WATCHERS,
    WRITES_PER_REQUEST,
    Target,
    run_etcd,
    run_heroctl,
)
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.write_workloads import prefixed
from heroctl_core.base.portable import raise_open_file_limit
from heroctl_core.raft.leases.waiter_ids import PARK_S

FACTOR: Final = 10
CLIENTS_MAX: Final = scale(8000, small=20)  # This is within the default limit on connections.
IDLE_S: Final = scale(PARK_S, small=0.5)
PEAK_S: Final = scale(4.0, small=2.0)
# The description of each load, and the number of clients that find its peak.
LOADS: Final = {
    "lists": (f"lists of {ROWS} rows", 4),
    "watches": (f"writes seen by {WATCHERS} watchers", 64),
    "waiters": (f"reports of {WAITERS_PER_REQUEST} waiters", 16),
    "writes": (f"batches of {WRITES_PER_REQUEST} writes", 16),
}


def _list_lines(key: str, label: str, *, has_goals: bool) -> list[Line]:
    none, useful, idle = (0, 70, 10) if has_goals else (None, None, None)
    lines = [
        Line(f"{key}elections", f"{label}elections", "", at_most=none),
        Line(f"{key}lost_locks", f"{label}lost locks", "", at_most=none),
        Line(f"{key}lost_machines", f"{label}lost machines", "", at_most=none),
        Line(f"{key}idle_cpu", f"{label}leader's CPU, {WAITERS} idle waiters", "%", at_most=idle),
    ]
    for load, (text, _) in LOADS.items():
        lines += [
            Line(f"{key}{load}_peak_per_s", f"{label}{text}: peak", "/s"),
            Line(f"{key}{load}_clients", f"  clients that want {FACTOR} times the peak", ""),
            Line(f"{key}{load}_offered", "  load that they offered, relative to the peak", "times"),
            Line(f"{key}{load}_useful", "  useful throughput, of the peak", "%", at_least=useful),
            Line(f"{key}{load}_efficiency", "  the same per CPU second of the leader", "%"),
            Line(f"{key}{load}_refused", "  requests refused", "%"),
            Line(f"{key}{load}_failed", "  requests failed or given up", "%"),
            Line(f"{key}{load}_leader_cpu", "  CPU of the leader", "%"),
            Line(f"{key}{load}_generator_cpu", "  CPU of the load generator", "%"),
        ]
    return lines


LINES: Final = (
    *_list_lines("", "", has_goals=True),
    *_list_lines("etcd_", "etcd: ", has_goals=False),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options that shorten the run, which takes under 11 minutes by default."""
    parser.add_argument("--seconds", type=float, default=60.0, help="the duration of each overload")
    parser.add_argument("--only", nargs="+", choices=["idle", *LOADS], default=["idle", *LOADS])
    parser.add_argument("--without-etcd", action="store_true", help="measure only HeroCtl")


def main(as_json: bool, *, seconds: float, only: Sequence[str], without_etcd: bool) -> int:
    """Print the figures of both systems."""
    raise_open_file_limit()  # etcd inherits the limit.
    with run_heroctl() as target:
        figures = _measure(target, only, seconds)
    if etcd.program() and not without_etcd:
        with run_etcd() as target:
            figures |= prefixed("etcd", _measure(target, only, seconds))
    notes = [etcd.describe_version()]
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _measure(target: Target, loads: Sequence[str], seconds: float) -> dict[str, float]:
    before = target.count_incidents()
    figures = dict[str, float]()
    for load in loads:
        if load == "idle":  # The waiters start over one period of their requests.
            rates = _run(target, target.idle_waiters, IDLE_S, IDLE_S)
            figures["idle_cpu"] = 100 * rates["server"]
        else:
            figures |= prefixed(load, _measure_overload(target, load, seconds))
    return figures | {key: count - before[key] for key, count in target.count_incidents().items()}


def _measure_overload(target: Target, load: str, seconds: float) -> dict[str, float]:
    requests = target.requests[load]
    watchers = [target.watchers] * (load == "watches")
    useful = "events" if watchers else "served"
    delay_s = scale(3.0, small=0.5) if watchers else 0.0  # The watchers connect first.
    crowd = Crowd(requests, LOADS[load][1], ramp_s=0.0, delay_s=delay_s)
    peak = _run(target, [crowd, *watchers], delay_s + 1, PEAK_S)
    peak_per_s = peak[useful] / (WATCHERS if watchers else 1)
    if not peak_per_s:
        raise RuntimeError(f"no request of the load {load} has succeeded: {peak}")
    size = min(CLIENTS_MAX, round(FACTOR * peak_per_s))
    crowd = Crowd(requests, size, interval_s=size / (FACTOR * peak_per_s), delay_s=delay_s)
    rates = _run(target, [crowd, *watchers], delay_s + 1, seconds)
    share = rates[useful] / peak[useful]
    sent = rates["sent"] or 1.0
    return {
        "peak_per_s": peak_per_s,
        "clients": size,
        "offered": rates["sent"] / peak_per_s,
        "useful": 100 * share,
        "efficiency": 100 * share * peak["server"] / rates["server"],
        "refused": 100 * rates["refused"] / sent,
        "failed": 100 * rates["failed"] / sent,
        "leader_cpu": 100 * rates["server"],
        "generator_cpu": 100 * rates["own"],
    }


def _run(
    target: Target, crowds: Sequence[Crowd], warm_up_s: float, seconds: float
) -> dict[str, float]:
    arguments = target.address, crowds, warm_up_s, seconds, target.leader_pid
    rates = run_in_new_process(run_crowds, *arguments)
    time.sleep(0.5)  # Let the leader close the connections.
    return rates
