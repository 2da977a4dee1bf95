"""Age three nodes, an agent, a client and a bucket, and then recover from a disaster."""

from __future__ import annotations

import argparse
import os
import random
import shutil
import sys
import tempfile
import time
from pathlib import Path

from heroctl_core.errors import HeroctlError
from tests.harness.releases import LATEST
from tests.harness.servers.minio_server import PROGRAM as MINIO

from .bounds import Sample, check_limits, check_memory_growth, check_trends
from .calendar import plan_days
from .embedded.run import run_embedded_soak
from .report import format_day, format_measurements
from .scenario import SoakScenario
from .script.run import run_script_soak
from .script.scenario import ScriptOptions
from .site import START, AgingSite, SoakFailure, describe_failure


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
    except (SoakFailure, HeroctlError) as error:
        problems = describe_failure(stage, error)
    if samples:
        print(f"\n{format_measurements(samples)}\n")
        problems += check_limits(samples) + check_memory_growth(samples) + check_trends(samples)
    return problems


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="scripts/soak", description=__doc__)
    parser.add_argument(
        "--days", type=int, default=45, metavar="N", help="days on which the site runs (default 45)"
    )
    modes = parser.add_mutually_exclusive_group()
    modes.add_argument(
        "--embedded",
        action="store_true",
        help="age the README's program on small volumes, instead of servers",
    )
    modes.add_argument(
        "--script",
        action="store_true",
        help="age a script that opens, writes and closes every six hours, instead of servers",
    )
    parser.add_argument(
        "--release",
        choices=[LATEST],
        help="with --embedded or --script, test a release instead of this code",
    )
    parser.add_argument(
        "--seed", type=int, metavar="N", help="with --script, the seed of the kills (default: new)"
    )
    parser.add_argument(
        "--retention-days",
        type=int,
        metavar="N",
        help="with --script, the script's backup.retention_days (default: not set)",
    )
    arguments = parser.parse_args()
    if arguments.days < 1:
        parser.error("--days must be at least 1")
    if arguments.release and not (arguments.embedded or arguments.script):
        parser.error("--release needs --embedded or --script")
    if not arguments.script and (arguments.seed, arguments.retention_days) != (None, None):
        parser.error("--seed and --retention-days need --script")
    if arguments.retention_days is not None and arguments.retention_days < 1:
        parser.error("--retention-days must be at least 1")
    if arguments.script and not MINIO.exists():
        parser.error("--script needs MinIO, which scripts/test --system installs")
    if arguments.embedded and os.geteuid() != 0:
        parser.error("--embedded needs root, because it mounts the members' volumes")
    return arguments


def main() -> int:
    """Run the soak test, and return the exit code."""
    arguments = _parse_arguments()
    day_count = arguments.days
    directory = Path(tempfile.mkdtemp(prefix="heroctl-soak-"))
    print(f"logs and data are in {directory}, which is kept unless the test passes", flush=True)
    if arguments.embedded:
        problems = run_embedded_soak(directory, day_count, arguments.release)
    elif arguments.script:
        seed = random.randrange(10**6) if arguments.seed is None else arguments.seed
        options = ScriptOptions(day_count, seed, arguments.retention_days)
        problems = run_script_soak(directory, options, arguments.release)
    else:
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
