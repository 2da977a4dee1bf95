"""How the time and memory of starts, snapshots and restores grow with the state.

Each state is filled once and serves all operations, each of which runs once on real server
processes. A result is printed as soon as it is known. A failed operation is reported, the others
still run, and the exit code is 1. etcd's save and restore of the same rows, and the least work of
any backup, are shown for comparison.

With `--baseline`, only backups and restores run, in rounds that alternate with that release.

The rows are jobs of 100,000 or 1,010 bytes, whose text compresses to three quarters. They are
stored directly as the Raft snapshot of one node, or of two with `--limits`, where the new follower
stays as the third. A peak is the resident memory of the fullest machine, which is a node with its
child processes, or a command. An election, a failed write or a timeout fails an operation.

A start ends with a write that every member has applied. The follower joins under 100 writes a
second, until it votes and has caught up. The slow link is a proxy without delay or loss. The kernel
counts disk writes, from the end of one compaction to the end of another.

Each backup and restore starts on a quiet node, and its caller is timed. The backup run is the
cluster's second, which unlike the first does not wait for a download of its copy. It ends with its
verified copy in a local directory, and backups are otherwise off.

Both restores save a safety copy, and replace a state that differs from the snapshot in one job.
The node restarts before an online restore, so that it has not verified the archive yet. The Raft
snapshot after that restore is not awaited. Afterwards, each node's jobs are counted, and about 50
are compared.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from benchmarks.helpers import etcd, sized_rounds
from benchmarks.helpers import sized_operations as operations
from benchmarks.helpers.baseline import BASELINE_ROUNDS, add_baseline_argument, install_baseline
from benchmarks.helpers.report import Line, format_line, show
from benchmarks.helpers.sized_cluster import OperationFailed, SizedCluster, create_cluster
from benchmarks.helpers.sized_operations import SETTLE_S, Figures
from benchmarks.helpers.sized_state import ROW_BYTES, SizedState
from heroctl_core import limits
from heroctl_core.errors import HeroctlError

TIMED: Final = {
    "start": "start",
    "follower": "new follower under writes",
    "snapshot": "backup run",
    "test": "restore test",
    "online": "online restore",
    "offline": "offline restore and start",
}
PARTS: Final = (*TIMED, "writes", "restart", "disk", "link")
_SIZE_FACTOR: Final = 10
_RATIO_GOAL: Final = 12
_LIMITS_FOUNDERS: Final = 2  # The new follower is the third node.
LINES: Final = (
    *(Line(f"{part}_s", text, "s") for part, text in TIMED.items()),
    *(Line(f"{part}_mb", "  peak memory", "MB") for part in TIMED),
    *(Line(f"{part}_ratio", text, "x", at_most=_RATIO_GOAL) for part, text in TIMED.items()),
    Line("follower_per_s", "  writes meanwhile", "/s"),
    Line("writes_p99_ms", "p99 of writes during a backup", "ms"),
    Line("restart_extra_mb", "restart, beyond what running needed", "MB", at_most=20),
    Line("settled_extra_mb", f"{SETTLE_S} s after the online restore, beyond before", "MB", 100),
    Line("disk_restart_extra_mb", "restart with a long log, beyond running", "MB", at_most=20),
    Line("disk_per_byte", "bytes on disk per byte written", "", at_most=2.5),
    Line("link_mbit", "bandwidth", "Mbit/s"),
    Line("link_writes_mbit", "steady writes", "Mbit/s"),
    Line("link_s", "a new follower has caught up after", "s"),
)
_LINES_BY_KEY: Final = {line.key: line for line in LINES}
_FAILURES: Final = (
    OperationFailed,
    HeroctlError,
    OSError,
    LookupError,
    RuntimeError,
    subprocess.CalledProcessError,
)


@dataclass(frozen=True, slots=True)
class Case:
    """A state and the names of its figures. `key` starts their keys in the JSON output."""

    key: str
    title: str
    state: SizedState


class Results:
    """Prints figures and failures as they arrive, on stderr if stdout is reserved for JSON."""

    def __init__(self, as_json: bool) -> None:
        self.lines: list[Line] = []
        self.figures: Figures = {}
        self.failures: list[str] = []
        self._file = sys.stderr if as_json else sys.stdout
        self._title = ""

    def run(self, case: Case, part: str, measure: Callable[[], Figures]) -> None:
        """Record the figures or the failure of one operation."""
        for name, value in self._attempt(case, part, measure).items():
            line = _LINES_BY_KEY[f"{part}_{name}"]
            if name == "mb":
                line = replace(line, at_most=case.state.allowed_mb)
            self.add(case.key, case.title, line, value)

    def compare(self, case: Case, lines: Iterable[Line], measure: Callable[[], Figures]) -> None:
        """Record those figures of a comparison that have one of `lines`, or its failure."""
        figures = self._attempt(case, "comparison", measure)
        for line in lines:
            if line.key in figures:
                self.add(case.key, case.title, line, figures[line.key])

    def _attempt(self, case: Case, part: str, measure: Callable[[], Figures]) -> Figures:
        try:
            return measure()
        except _FAILURES as error:
            failure = f"{TIMED.get(part, part)} FAILED: {error}"
            self.failures.append(f"{case.title}: {failure}")
            self._print(case.title, f"  {failure}")
            return {}

    def add(self, prefix: str, title: str, line: Line, value: float) -> None:
        """Record one figure, and print it under `title`."""
        line = replace(line, key=f"{prefix}_{line.key}")
        self.lines.append(line)
        self.figures[line.key] = value
        self._print(title, format_line(line, value))

    def _print(self, title: str, text: str) -> None:
        if title != self._title:
            print(title, file=self._file)
            self._title = title
        print(text, file=self._file, flush=True)


class CaseRun:
    """The operations on one state, in two halves. Other work can fill the wait between them."""

    def __init__(
        self, case: Case, cluster: SizedCluster, parts: Sequence[str], results: Results
    ) -> None:
        self._case = case
        self._cluster = cluster
        self._parts = parts
        self._results = results
        self._settled: Future[Figures] | None = None

    def run_first_half(self, *, keeps_follower: bool) -> None:
        """Run everything up to the online restore."""
        self._run("start", operations.measure_start)
        if keeps_follower or "follower" in self._parts:
            self._run("follower", operations.measure_follower)
        if self._cluster.newcomer in self._cluster.members and not keeps_follower:
            self._run("removal of the follower", operations.remove_follower)
        if "restart" in self._parts:
            self._run("restart", operations.measure_restart)
        if _has_backups(self._parts):
            self._run("snapshot", operations.measure_snapshot)
        self._run_with_snapshot("test", operations.measure_restore_test)
        self._run_with_snapshot("writes", operations.measure_writes_during_backup)
        self._run_with_snapshot("online", self._restore_online)

    def run_second_half(self) -> None:
        """Wait for the memory after the online restore, and run the remaining operations."""
        if self._settled is not None:
            self._results.run(self._case, "settled", self._settled.result)
        self._run_with_snapshot("offline", operations.measure_offline_restore)
        self._cluster.nodes.stop()
        if _has_backups(self._parts):
            self._results.compare(
                self._case, sized_rounds.REFERENCE_LINES, self._measure_references
            )

    def _measure_references(self) -> Figures:
        prefix = f"{self._case.key}_"
        ours = {key.removeprefix(prefix): value for key, value in self._results.figures.items()}
        with sized_rounds.prepare_references(self._case.state) as measure:
            return sized_rounds.add_ratios(ours | measure())

    def _restore_online(self, cluster: SizedCluster) -> Figures:
        operations.forget_archives(cluster)
        figures, self._settled = operations.measure_online_restore_and_settling(cluster)
        return figures

    def _run_with_snapshot(self, part: str, measure: Callable[[SizedCluster], Figures]) -> None:
        if part in self._parts:
            self._run(part, measure if self._cluster.archive.exists() else _fail_without_snapshot)

    def _run(self, part: str, measure: Callable[[SizedCluster], Figures]) -> None:
        def repair_and_measure() -> Figures:
            self._cluster.repair()
            return measure(self._cluster)

        self._results.run(self._case, part, repair_and_measure)


def _has_backups(parts: Sequence[str]) -> bool:
    return any(part in sized_rounds.OPERATIONS for part in parts)


def _fail_without_snapshot(_: SizedCluster) -> Figures:
    raise OperationFailed("there is no snapshot")


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the options that select parts and sizes."""
    parser.add_argument(
        "--only", nargs="+", choices=PARTS, default=PARTS, help="the parts to run (default: all)"
    )
    parser.add_argument(
        "--rows", nargs="+", choices=ROW_BYTES, default=[*ROW_BYTES], help="the kinds of rows"
    )
    parser.add_argument(
        "--mb",
        nargs="+",
        type=_parse_size_mb,
        default=[100, 1000],
        help="the sizes of the state (default: 100 1000)",
    )
    parser.add_argument(
        "--disk-mb", type=_parse_size_mb, default=500, help="the state of `disk` (default: 500)"
    )
    parser.add_argument(
        "--link-mb", type=_parse_size_mb, default=100, help="the state of `link` (default: 100)"
    )
    parser.add_argument(
        "--limits",
        action="store_true",
        dest="at_limits",
        help="instead, run three nodes just under a million rows and 2 GiB; needs 16 GB of memory",
    )
    add_baseline_argument(parser)
    parser.add_argument(
        "--rounds", type=int, default=BASELINE_ROUNDS, help="the rounds of --baseline (default: 5)"
    )


def _parse_size_mb(text: str) -> int:
    most_mb = limits.STATE_BYTES // 1_000_000
    if not (text.isdecimal() and 1 <= int(text) <= most_mb):
        raise argparse.ArgumentTypeError(f"{text!r} is not a number from 1 to {most_mb}")
    return int(text)


def main(
    as_json: bool,
    only: Sequence[str],
    rows: Sequence[str],
    mb: Sequence[int],
    disk_mb: int,
    link_mb: int,
    at_limits: bool,
    baseline: str | None,
    rounds: int,
) -> int:
    """Print the figures of the selected parts, and return 1 if an operation failed."""
    question = (__doc__ or "").partition("\n")[0]
    cases = [_build_case(kind, size_mb) for size_mb in sorted(set(mb)) for kind in rows]
    if at_limits:
        state = SizedState.at_limits()
        cases = [Case("limits", f"Three nodes at the limits: {_describe(state)}", state)]
    if not set(only) - {"disk", "link"}:
        cases = []
    if too_large := [case for case in cases if case.state.rows >= limits.ROWS]:
        print(f"{too_large[0].title}: too many rows; lower --mb", file=sys.stderr)
        return 2
    if baseline and (at_limits or rounds < 1 or not _has_backups(only)):
        parts = ", ".join(sized_rounds.OPERATIONS)
        print(f"--baseline needs a round of one of {parts}, and no --limits", file=sys.stderr)
        return 2
    notes = [etcd.describe_version()]
    if baseline:
        notes.append(f"the baseline is release {baseline}; figures are medians of {rounds} rounds")
    if not as_json:
        show(question, (), {}, as_json=False, notes=notes)
    results = Results(as_json)
    environment = install_baseline(baseline)
    if environment is None:
        _run_once(results, cases, only, disk_mb=disk_mb, link_mb=link_mb, at_limits=at_limits)
    else:
        for case in cases:
            measure = partial(sized_rounds.measure_rounds, case.state, only, environment, rounds)
            results.compare(case, sized_rounds.list_lines(), measure)
    _add_ratios(results, rows, mb)
    if as_json:
        show(question, results.lines, results.figures, as_json=True, notes=notes + results.failures)
    return 1 if results.failures else 0


def _run_once(
    results: Results,
    cases: Sequence[Case],
    only: Sequence[str],
    *,
    disk_mb: int,
    link_mb: int,
    at_limits: bool,
) -> None:
    with ExitStack() as stack:
        runs = []
        for case in cases:
            founders = _LIMITS_FOUNDERS if at_limits else 1
            cluster = stack.enter_context(create_cluster(case.state, founders))
            runs.append(CaseRun(case, cluster, only, results))
            runs[-1].run_first_half(keeps_follower=at_limits)
        # The bandwidth sets this time, so the last node may still be busy after its online restore.
        if "link" in only and not at_limits:
            case = _build_case("large", link_mb, "Slow link")
            results.run(case, "link", lambda: operations.measure_slow_link(link_mb))
        for run in runs:
            run.run_second_half()
    if "disk" in only and not at_limits:
        case = _build_case("large", disk_mb, "Rewrites")
        results.run(case, "disk", lambda: operations.measure_rewrites(disk_mb))


def _build_case(kind: str, size_mb: int, title: str = "") -> Case:
    state = SizedState.of_size(kind, size_mb)
    title = title or f"{kind.capitalize()} rows"
    return Case(f"{kind}_{size_mb}", f"{title}, {size_mb:,} MB: {_describe(state)}", state)


def _describe(state: SizedState) -> str:
    return f"{state.rows:,} rows of {state.row_bytes:,} bytes"


def _add_ratios(results: Results, kinds: Sequence[str], sizes_mb: Sequence[int]) -> None:
    """Compare each time with the time at a tenth of the size, where both were measured."""
    for kind in kinds:
        for small_mb in sorted(set(sizes_mb)):
            large_mb = _SIZE_FACTOR * small_mb
            title = f"{kind.capitalize()} rows: time at {large_mb:,} MB / time at {small_mb:,} MB"
            for part in TIMED:
                small_s = results.figures.get(f"{kind}_{small_mb}_{part}_s")
                large_s = results.figures.get(f"{kind}_{large_mb}_{part}_s")
                if small_s and large_s:
                    line = _LINES_BY_KEY[f"{part}_ratio"]
                    results.add(f"{kind}_{large_mb}", title, line, large_s / small_s)
