"""How reads, lists, watches, locks, writes, catch-up and commands compare with etcd's.

Both systems run three nodes on the same disk, with fsync and 256-byte values. Python clients use
plain TCP to one node, and HeroCtl's carry a token. Each round measures HeroCtl and then etcd's
APIs, of which the better one counts. Clients and nodes share the cores and the machine's speed can
change within seconds, so each ratio is the median of the ratios of many short rounds.

With `--baseline`, each row has at least five rounds, which also measure a release. Its nodes and
clients are driven by a second process, which runs this module.

Clients use the leader unless the row names a follower. Each watcher and each lock waiter has its
own connection. The run takes a quarter of an hour, and fails if a member of etcd exits.

Lists, deletions and commands use one node, and their workload modules describe their rows.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Final

from benchmarks.helpers import (
    catch_up_workload,
    client_workloads,
    command_workloads,
    delete_workload,
    etcd,
    etcd_grpc,
    list_workloads,
    watch_workload,
)
from benchmarks.helpers.baseline import (
    BASELINE_ROUNDS,
    Environment,
    add_baseline_argument,
    install_baseline,
    order_for_round,
)
from benchmarks.helpers.client_workloads import Measurement, Measurements
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.write_workloads import medians, prefixed


@dataclass(frozen=True, slots=True)
class Row:
    """One comparison: its workload and its goal for the ratio of HeroCtl's figure to etcd's.

    A row with `at_least` measures a rate, and a row with `at_most` measures a cost.
    """

    text: str
    unit: str
    prepare: Callable[[ExitStack], Measurements]
    rounds: int
    at_most: float | None = None
    at_least: float | None = None
    reference: str = "etcd"  # What HeroCtl is compared with.
    is_new: bool = False  # Whether the previous release lacks the feature.


ROWS: Final = {
    "read": Row(
        "one linearizable read, p50", "ms", client_workloads.prepare_read, 15, at_most=1.25
    ),
    "reads": Row(
        "linearizable reads, 16 threads", "reads/s", client_workloads.prepare_reads, 11, at_least=1
    ),
    "stale": Row("stale read, p50", "ms", client_workloads.prepare_stale_reads, 15, at_most=1.1),
    "watch": Row(
        "server CPU per change, 1000 watchers",
        "ms",
        watch_workload.prepare_watchers,
        7,
        at_most=0.8,
    ),
    "handoff": Row(
        "lock handoff, 200 waiters", "ms", client_workloads.prepare_handoff, 3, at_most=1.1
    ),
    "write": Row("one write, p50", "ms", client_workloads.prepare_write, 15, at_most=1.3),
    "follower": Row(
        "one write through a follower, p50",
        "ms",
        client_workloads.prepare_follower_write,
        15,
        at_most=1.7,
    ),
    "visible": Row(
        "a write is visible on a follower, p50",
        "ms",
        client_workloads.prepare_visibility,
        9,
        at_most=2.5,
    ),
    "managed": Row(
        "one write beside a managed job, p50",
        "ms",
        client_workloads.prepare_managed_job,
        61,
        at_most=1.03,
        reference="without",
    ),
    "threads": Row(
        "writes, 64 threads", "writes/s", client_workloads.prepare_writes, 11, at_least=1.3
    ),
    "few": Row(
        "node CPU, a list of 3 rows among 20,000",
        "ms",
        partial(list_workloads.prepare_short_lists, 20_000),
        15,
        at_most=1,
    ),
    "needle": Row(
        "node CPU, a list of 3 rows among 200,000",
        "ms",
        partial(list_workloads.prepare_short_lists, 200_000),
        15,
        at_most=1,
    ),
    "small": Row(
        "node CPU, a list of 20,000 small rows",
        "ms",
        list_workloads.prepare_small_rows,
        15,
        at_most=2,
    ),
    "large": Row(
        "node CPU, a list of 200 rows of 100 kB",
        "ms",
        list_workloads.prepare_large_rows,
        9,
        at_most=2,
    ),
    "delete": Row(
        "node CPU, deleting 10,000 rows by prefix",
        "ms",
        delete_workload.prepare_deletion,
        9,
        at_most=3,
        is_new=True,
    ),
    "return": Row(
        "a restarted node catches up", "s", catch_up_workload.prepare_catch_up, 5, at_most=2.2
    ),
    "command": Row(
        "CPU of heroctl setting get",
        "ms",
        command_workloads.prepare_command,
        31,
        at_most=2,
        reference="imports",
    ),
    **{
        output + suffix: Row(
            f"CPU of setting list -o {output}, {rows}",
            "ms",
            partial(command_workloads.prepare_list, output, is_large=bool(suffix)),
            5,
            at_most=2,
            reference="json",
        )
        for output in ("table", "yaml")
        for suffix, rows in (("", "small rows"), ("_large", "large rows"))
    },
}
_DETAILS: Final = {
    "client_cpu_us": ("CPU of the client", "µs/op"),
    "leader_cpu_us": ("CPU of the leader", "µs/op"),
    "followers_cpu_us": ("CPU of both followers", "µs/op"),
    "answers_s": ("until its first response", "s"),
    "node_cpu_s": ("CPU of that node", "s"),
}


def _list_lines(name: str, row: Row) -> list[Line]:
    lines = [
        Line(f"{name}_ratio", f"{row.text} / {row.reference}", "", row.at_most, row.at_least),
        Line(f"{name}_gateway_ratio", "  / etcd's JSON gateway", ""),
        Line(f"{name}_baseline_ratio", "  time / baseline", ""),
    ]
    sides = {"heroctl": "HeroCtl", "baseline": "baseline", row.reference: row.reference}
    for side, title in sides.items():
        lines.append(Line(f"{name}_{side}_value", f"  {title}", row.unit))
        lines += (Line(f"{name}_{side}_{k}", f"    {t}", u) for k, (t, u) in _DETAILS.items())
    return lines


LINES: Final = tuple(line for name, row in ROWS.items() for line in _list_lines(name, row))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the options of `main`."""
    parser.add_argument("--rows", nargs="+", choices=ROWS, default=(), help="only these rows")
    parser.add_argument("--rounds", type=int, default=0, help="this many rounds of each row")
    add_baseline_argument(parser)


def main(
    as_json: bool, *, rows: Sequence[str] = (), rounds: int = 0, baseline: str | None = None
) -> int:
    """Print each ratio next to its goal, followed by the figures of each system."""
    notes = [etcd.describe_version()]
    notes += [] if etcd_grpc.is_installed() else [etcd_grpc.MISSING]
    if baseline:
        notes.append(
            f"the baseline is release {baseline}; a rate is compared as time per operation"
        )
    figures: dict[str, float] = {}
    environment = install_baseline(baseline)
    for name in rows or ROWS:
        figures |= prefixed(name, _measure_row(name, rounds, environment))
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _measure_row(name: str, rounds: int, baseline: Environment | None) -> dict[str, float]:
    row = ROWS[name]
    with ExitStack() as stack:
        ours, theirs = row.prepare(stack)
        versions = [("heroctl", ours)]
        if baseline is not None and not row.is_new:
            versions.append(("baseline", stack.enter_context(_prepare_baseline(name, baseline))))
            rounds = rounds or max(row.rounds, BASELINE_ROUNDS)
        orders = (order_for_round(versions, number) for number in range(rounds or row.rounds))
        return medians([_measure_round(row, order, theirs) for order in orders])


def _measure_round(
    row: Row, versions: Sequence[tuple[str, Measurement]], theirs: Sequence[Measurement]
) -> dict[str, float]:
    figures: dict[str, float] = {}
    for side, measure in versions:
        figures |= prefixed(side, measure())
    if "baseline_value" in figures:
        ratio = figures["heroctl_value"] / figures["baseline_value"]
        figures["baseline_ratio"] = ratio if row.at_least is None else 1 / ratio
    if not theirs:
        return figures
    choose_best = min if row.at_least is None else max
    results = [api() for api in theirs]
    best = choose_best(results, key=lambda f: f["value"])
    if len(results) > 1:  # The first is the gateway, which speaks HTTP as HeroCtl does.
        figures["gateway_ratio"] = figures["heroctl_value"] / results[0]["value"]
    figures["ratio"] = figures["heroctl_value"] / best["value"]
    return figures | prefixed(row.reference, best)


@contextmanager
def _prepare_baseline(name: str, environment: Environment) -> Iterator[Measurement]:
    """Prepare a row in a process that imports the release, and yield its measurement."""
    with subprocess.Popen(
        [sys.executable, "-m", __name__, name],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        env={**environment, etcd.SKIP_VARIABLE: "1"},
        text=True,
    ) as process:

        def read_figures() -> dict[str, float]:
            assert process.stdout is not None
            if not (line := process.stdout.readline()):
                raise RuntimeError(f"the baseline has failed in row {name}")
            return dict(json.loads(line))

        def measure() -> dict[str, float]:
            print(file=process.stdin, flush=True)
            return read_figures()

        read_figures()  # Wait until its clusters have started.
        yield measure


def _serve_rounds(row: Row) -> None:
    """Prepare a row, and measure one round for each line of input until the input ends."""
    with ExitStack() as stack:
        measure, _ = row.prepare(stack)
        print("{}", flush=True)
        for _line in sys.stdin:
            print(json.dumps(measure()), flush=True)


if __name__ == "__main__":
    _serve_rounds(ROWS[sys.argv[1]])
