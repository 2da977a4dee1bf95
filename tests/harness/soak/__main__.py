"""Age three nodes, an agent, a client and a bucket, and then recover from a disaster."""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
import time
from pathlib import Path

from heroctl_core.errors import HeroctlError

from .bounds import Sample, check_limits, check_memory_growth, check_trends
from .calendar import plan_days
from .report import format_day, format_measurements
from .scenario import SoakScenario
from .site import START, AgingSite, SoakFailure


def run_soak(site: AgingSite, day_count: int) -> list[str]:
    """Run up to the first day that fails, print the measurements, and return the problems."""
    days = plan_days(START, day_count)
    started_s = time.monotonic()
    stage = "setup"
    samples: list[Sample] = []
    problems = []
    try:
        scenario = SoakScenario(site)
        for day in days:
            stage = f"day {day.number}"
            samples.append(scenario.run_day(day))
            print(format_day(day, samples[-1], time.monotonic() - started_s), flush=True)
        stage = "recovery"
        scenario.recover_from_disaster(days)
        print(f"{time.monotonic() - started_s:5.0f} s  recovered from the loss of all nodes")
    except SoakFailure as failure:
        problems = [f"{stage}: {problem}" for problem in failure.args]
    except HeroctlError as error:
        problems = [f"{stage}: {error}"]
    if samples:
        print(f"\n{format_measurements(samples)}\n")
        problems += check_limits(samples) + check_memory_growth(samples) + check_trends(samples)
    return problems


def main() -> int:
    """Run the soak test, and return the exit code."""
    parser = argparse.ArgumentParser(prog="scripts/soak", description=__doc__)
    parser.add_argument(
        "--days", type=int, default=45, metavar="N", help="days on which the site runs (default 45)"
    )
    day_count = parser.parse_args().days
    if day_count < 1:
        parser.error("--days must be at least 1")
    directory = Path(tempfile.mkdtemp(prefix="heroctl-soak-"))
    print(f"logs and data are in {directory}, which is kept unless the test passes", flush=True)
    with AgingSite(directory) as site:
        problems = run_soak(site, day_count)
    for problem in problems:
        print(f"FAILED: {problem}")
    if problems:
        return 1
    shutil.rmtree(directory)
    print(f"passed: {day_count} days and a recovery")
    return 0


if __name__ == "__main__":
    sys.exit(main())
