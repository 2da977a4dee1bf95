"""How long a script takes that opens, writes and closes, compared with the latest release.

Each run is a new process, with backups in MinIO behind 50 ms of latency. The two versions take
turns, and every run of a case starts with the same disk and bucket. A run lasts from the start of
the process to its exit. Needs the MinIO that `scripts/test --system` installs.

A script with a `disk` gets its past from a real node. One with an `empty` disk has `recover=True`,
and a generated month of ten runs a day. In the `idle` cases, no snapshot is due and nothing has
expired, but an empty start always stores a snapshot. In the `due` cases, a snapshot is due, and 60
snapshots and some change segments have expired. Snapshots are deleted first, so `disk_segments` has
only 300 expired change segments. In the `silent` cases, work is due, and the bucket stops
responding after the write. `--large` adds a month of 2,000 and of 8,600 runs, which takes minutes
to generate.

A scheduled snapshot becomes due at 03:00 UTC, which spoils an `idle` case that is running then.
"""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from statistics import median
from typing import Final

from benchmarks.helpers.baseline import Environment, install_baseline, order_for_round
from benchmarks.helpers.deploy_history import DeployHistory
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.script_runs import ScriptMachine, ScriptRun, open_script_machine
from tests.harness.releases import LATEST

_RETENTION_DAYS: Final = 30
_EXPIRED_SNAPSHOTS: Final = scale(60, small=2)
_EXPIRED_SEGMENTS: Final = scale(300, small=3)

Figures = dict[str, float]


@dataclass(frozen=True, slots=True)
class _Case:
    """A situation, and how often each version is measured in it."""

    name: str
    rounds: int
    ratio_max: float | None = None
    is_continuous: bool = True
    falls_silent: bool = False


@dataclass(frozen=True, slots=True)
class _Past:
    """A function that fills the disk and the bucket, and the cases that start from its result."""

    prepare: Callable[[ScriptMachine, Environment], None]
    cases: Sequence[_Case]
    is_large: bool = False


def _prepare_idle_disk(machine: ScriptMachine, release: Environment) -> None:
    machine.run_in_past(
        release, days_ago=0, segments=scale(28, small=1), snapshots=scale(30, small=1)
    )


def _prepare_expired_segments(machine: ScriptMachine, release: Environment) -> None:
    machine.run_in_past(release, days_ago=9, segments=_EXPIRED_SEGMENTS, snapshots=3)


def _prepare_expired_snapshots(machine: ScriptMachine, release: Environment) -> None:
    # Retention refuses to delete more than half of the snapshots, so as many others must stay.
    count = _EXPIRED_SNAPSHOTS
    machine.run_in_past(release, days_ago=_RETENTION_DAYS + 1, segments=1, snapshots=count)
    machine.run_in_past(release, days_ago=9, segments=scale(28, small=1), snapshots=count + 3)


def _generate_month(per_day: int, days_ago: int, machine: ScriptMachine, _: Environment) -> None:
    runs = per_day * _RETENTION_DAYS
    history = DeployHistory(runs, segments=1, deploys_per_day=per_day, is_script=True)
    machine.generate_past(history, days_ago=days_ago)


_PASTS: Final = (
    _Past(_prepare_idle_disk, [_Case("disk_idle", 11, ratio_max=1.1)]),
    _Past(partial(_generate_month, scale(10, small=1), 0), [_Case("empty_idle", 5, ratio_max=1.1)]),
    _Past(
        _prepare_expired_snapshots,
        [
            _Case("disk_due", 3),
            _Case("silent", 1, falls_silent=True),
            _Case("silent_daily", 1, falls_silent=True, is_continuous=False),
        ],
    ),
    _Past(_prepare_expired_segments, [_Case("disk_segments", 1)]),
    _Past(partial(_generate_month, scale(10, small=1), 6), [_Case("empty_due", 2)]),
    _Past(partial(_generate_month, scale(67, small=2), 1), [_Case("empty_2000", 1)], is_large=True),
    _Past(
        partial(_generate_month, scale(287, small=3), 1), [_Case("empty_8600", 1)], is_large=True
    ),
)
_CASES: Final = {case.name: case for past in _PASTS for case in past.cases}


def _list_lines(case: _Case) -> Iterator[Line]:
    label = case.name.replace("_", ", ").replace("daily", "no continuous backup")
    lines = [
        Line("run_s", f"{label}: whole run", "s"),
        Line("run_baseline_s", f"  release {LATEST}", "s"),
        Line("run_ratio", "  relative to it", "times", at_most=case.ratio_max),
        Line("close_s", "  close()", "s"),
        Line("close_baseline_s", f"    release {LATEST}", "s"),
        Line("close_max_s", "  close(), slowest", "s", at_most=8),
    ]
    if not case.falls_silent:
        lines += [
            Line("requests", "  requests", "requests"),
            Line("requests_baseline", f"    release {LATEST}", "requests"),
            Line("stored", "  snapshots stored", "objects"),
            Line("deleted_snapshots", "  snapshots deleted", "objects"),
            Line("deleted_segments", "  change segments deleted", "objects"),
        ]
    return (replace(line, key=f"{case.name}_{line.key}") for line in lines)


LINES: Final = tuple(line for case in _CASES.values() for line in _list_lines(case))


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the options of `main`."""
    cases = parser.add_mutually_exclusive_group()
    cases.add_argument("--only", nargs="+", choices=_CASES, help="cases")
    cases.add_argument("--large", action="store_true", help="also 2,000 and 8,600 snapshots")


def main(as_json: bool, *, only: Sequence[str] | None, large: bool) -> int:
    """Print the medians of both versions in each case, and the warnings of this checkout."""
    release = install_baseline(LATEST) or {}
    usual = [case.name for past in _PASTS for case in past.cases if large or not past.is_large]
    figures: Figures = {}
    notes = []
    for past in _PASTS:
        if not (cases := [case for case in past.cases if case.name in (only or usual)]):
            continue
        with open_script_machine() as machine:
            past.prepare(machine, release)
            for case in cases:
                ours, theirs = _compare(machine, case, [dict(os.environ), release])
                measured = _summarize(ours, theirs)
                figures |= {f"{case.name}_{key}": value for key, value in measured.items()}
                warnings = dict.fromkeys(warning for run in ours for warning in run.warnings)
                notes += [f"{case.name} warns: {warning}" for warning in warnings]
    question = (__doc__ or "").partition("\n")[0]
    return show(question, LINES, figures, as_json=as_json, notes=notes)


def _compare(
    machine: ScriptMachine, case: _Case, environments: Sequence[Environment]
) -> list[list[ScriptRun]]:
    """Return the runs in each environment."""
    sides = [(environment, list[ScriptRun]()) for environment in environments]
    for number in range(scale(case.rounds, small=1)):
        for environment, runs in order_for_round(sides, number):
            run = machine.run_script(
                environment, is_continuous=case.is_continuous, falls_silent=case.falls_silent
            )
            runs.append(run)
    return [runs for _, runs in sides]


def _summarize(ours: Sequence[ScriptRun], theirs: Sequence[ScriptRun]) -> Mapping[str, float]:
    run_s = median(run.run_s for run in ours)
    baseline_s = median(run.run_s for run in theirs)
    return {
        "run_s": run_s,
        "run_baseline_s": baseline_s,
        "run_ratio": run_s / baseline_s,
        "close_s": median(run.close_s for run in ours),
        "close_baseline_s": median(run.close_s for run in theirs),
        "close_max_s": max(run.close_s for run in ours),
        "requests": median(len(run.requests) for run in ours),
        "requests_baseline": median(len(run.requests) for run in theirs),
        "stored": median(run.count_objects("PUT", ".tar.gz") for run in ours),
        "deleted_snapshots": median(run.count_objects("DELETE", ".tar.gz") for run in ours),
        "deleted_segments": median(run.count_objects("DELETE", ".piece") for run in ours),
    }
