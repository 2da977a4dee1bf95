"""How long an extension call takes, relative to the latest release.

Each release has a process with a single node. They take turns in short rounds, and a figure is the
median of the rounds' ratios. One caller waits for each call, so its time includes a disk sync.
Pipelined calls share their syncs, so their time is mostly CPU.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
from contextlib import ExitStack
from typing import Final

from benchmarks.helpers.baseline import ensure_release_installed, order_for_round
from benchmarks.helpers.call_program import MODES, ROW_TYPES
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.wheels import build_environment
from tests.harness.releases import LATEST

ROUNDS: Final = scale(41, small=1)
WORKLOADS: Final = [f"{mode} {row_type}" for mode in MODES for row_type in ROW_TYPES]
LINES: Final = [
    line
    for workload in WORKLOADS
    for line in (
        Line(f"{workload}_us".replace(" ", "_"), workload.replace(" ", " calls, rows of "), "µs"),
        Line(f"{workload}_ratio".replace(" ", "_"), "relative to the release", "x", at_most=1.05),
    )
]


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the benchmark's options."""
    parser.add_argument("--baseline", choices=[LATEST], default=LATEST, help="the other release")


def main(as_json: bool, baseline: str) -> int:
    """Print the time of a call in each workload, and its ratio to that of the release."""
    command = [sys.executable, "-m", "benchmarks.helpers.call_program"]
    figures = {}
    with ExitStack() as stack:
        ours, released = programs = [
            stack.enter_context(
                subprocess.Popen(
                    command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env=env
                )
            )
            for env in (None, build_environment(ensure_release_installed(baseline)))
        ]
        for workload in WORKLOADS:
            rounds = [
                {each: _time_call_s(each, workload) for each in order_for_round(programs, number)}
                for number in range(ROUNDS)
            ]
            key = workload.replace(" ", "_")
            figures[f"{key}_us"] = 1e6 * statistics.median(each[ours] for each in rounds)
            figures[f"{key}_ratio"] = statistics.median(r[ours] / r[released] for r in rounds)
    notes = [f"the release is {baseline}"]
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _time_call_s(program: subprocess.Popen[str], workload: str) -> float:
    assert program.stdin is not None and program.stdout is not None
    print(workload, file=program.stdin, flush=True)
    return float(program.stdout.readline())
