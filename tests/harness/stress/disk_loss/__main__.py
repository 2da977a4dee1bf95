"""Kill sole nodes with `recover` during writes, and discard their disks each time.

Three independent nodes run at once, and share the kills: an embedded one, one behind `connect`, and
a `heroctl server`. Each gets concurrent writes from a `Client`, plain HTTP and the command line,
all on its Unix socket. The first two also get their service's own calls, and extension calls.

The nodes back up to MinIO through a proxy that injects errors, cut connections, lost responses and
outages of up to 6 s. About a quarter of the kills interrupt a start. To save time, a replacement
waits for 0.5 s of silence instead of 90 s, waits less for a rival, and retries sooner. It starts
only when the old node is dead, so overlapping nodes are left to `scripts/simulate --recover`.

Every start must recover without an operator, and have every write that was ever acknowledged. That
includes deletions, and the row behind each refusal that said "it exists already". Every path must
acknowledge a write. Needs the MinIO that `scripts/test --system` installs.
"""

from __future__ import annotations

import argparse
import os
import shutil
import sys
import tempfile
import threading
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from random import Random

from tests.harness.servers.minio_server import PROGRAM, run_minio
from tests.harness.stress.arguments import parse_count

from .flaky_bucket import FlakyBucket
from .kills import KillRun, NodeFailure
from .machine import Host, Machine
from .report import format_report, list_violations


def _run_kills(run: KillRun, kill_count: int) -> list[str]:
    """Kill one node, and return the violations."""
    failures = []
    try:
        run.run(kill_count)
    except NodeFailure as failure:
        print(f"{run.machine.host}: {failure}", flush=True)
        failures.append(str(failure))
    return [f"{run.machine.host}: {violation}" for violation in failures + list_violations(run)]


def run_scenario(directory: Path, kill_count: int, seed: int, *, writes_wait: bool) -> list[str]:
    """Run all nodes in an empty directory, print the report, and return the violations."""
    cancelled = threading.Event()
    runs = []
    with ExitStack() as stack:
        (directory / "minio").mkdir()
        minio = stack.enter_context(run_minio(directory / "minio"))
        for host in Host:
            bucket = FlakyBucket(minio.server, Random(f"{seed} {host} bucket"))
            stack.enter_context(closing(bucket))
            machine = Machine(directory / host, host, bucket.server, writes_wait=writes_wait)
            runs.append(KillRun(machine, bucket, Random(f"{seed} {host}"), cancelled))
        pool = stack.enter_context(ThreadPoolExecutor(len(runs)))
        stack.callback(cancelled.set)  # After an error or Ctrl-C, the other nodes end too.
        shares = [len(range(first, kill_count, len(runs))) for first in range(len(runs))]
        violations = [each for found in pool.map(_run_kills, runs, shares) for each in found]
    print("\n".join(format_report(runs)), flush=True)
    return violations


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the scenario. Return 0 if every guarantee has held, otherwise 1."""
    parser = argparse.ArgumentParser(
        prog="scripts/faults disk-loss",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--kills", type=parse_count, default=200, metavar="N", help="kills (200)")
    parser.add_argument("--seed", type=int, default=None, metavar="S", help="random seed")
    parser.add_argument(
        "--without-wait",
        action="store_true",
        help="set backup.continuous.writes_wait to false, to show that the check can fail",
    )
    options = parser.parse_args(arguments)
    if options.kills < len(Host):
        parser.error(f"--kills must be at least {len(Host)}, one for each node")
    if not PROGRAM.exists():
        parser.error("MinIO is missing: scripts/test --system installs it")
    seed = int.from_bytes(os.urandom(4)) if options.seed is None else options.seed
    directory = Path(tempfile.mkdtemp(prefix="heroctl-disk-loss-"))
    print(f"{parser.prog} --kills {options.kills} --seed {seed}; in {directory}", flush=True)
    violations = run_scenario(directory, options.kills, seed, writes_wait=not options.without_wait)
    for violation in violations:
        print(f"VIOLATION: {violation}", flush=True)
    if violations:
        print(f"the logs and the bucket are in {directory}", file=sys.stderr)
        return 1
    shutil.rmtree(directory)
    return 0


if __name__ == "__main__":
    sys.exit(main())
