"""How much it costs that a sole node with `recover` uploads each write before it answers.

The bucket is MinIO, behind a proxy that adds 30 ms to each request. Needs the MinIO that
`scripts/test --system` installs. The comparisons run the real code of release 0.12.0, whose writes
did not wait.

`writes` times an embedded node beside boto3's PUT of 1 kB, in one process.

`day` lets each version write 86,400 times to 1,000 settings, with a clock that skips idle time. The
destination is a directory, whose objects are then copied to the bucket. In the first hour and the
last ten minutes, one write follows each second. To save time, each other minute submits its 60
writes together. That gives the same ordinary segments, but fewer interim ones, which are deleted
anyway. The first hour shows whether any remain, and `--all-single` takes no such shortcut. The day
is the worst case: its only snapshot is at its start, and it ends with a crash. A recovery is an
`open` on an empty disk, without the 90 s of silence, which would hide any difference.

`calls` counts Python calls exactly in the pure builds, as `helpers/lockstep.py` describes. All its
nodes have continuous backup.
"""

from __future__ import annotations

import argparse
import json
import os
import sys
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.helpers.baseline import ensure_release_installed, order_for_round
from benchmarks.helpers.cluster import run_in_new_process
from benchmarks.helpers.day_program import DAY_MINUTES, HOUR_MINUTES
from benchmarks.helpers.diskless_site import DisklessSite, Recovery
from benchmarks.helpers.distant_bucket import DistantBucket, delay_requests
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.waiting_writes import THREADS, measure_writes
from benchmarks.helpers.wheels import build_environment
from tests.harness.checkouts import run
from tests.harness.paths import ROOT
from tests.harness.servers.minio_server import run_minio

RELEASE: Final = "0.12.0"
LATENCY_S: Final = 0.03
_PARTS: Final = ("writes", "day", "calls")
_LAST_SINGLE_MINUTES: Final = scale(10, small=1)
_RECOVERY_ROUNDS: Final = scale(3, small=1)
_CALL_CASES: Final = {
    "leader": "three members with recover, through the leader",
    "follower": "three members with recover, through a follower",
    "sole": "one node without recover, through a Client",
    "embedded": "one node without recover, the calling thread",
}

Figures = dict[str, float]


def _list_compared_lines(key: str, text: str, unit: str) -> Iterator[Line]:
    yield Line(key, text, unit)
    yield Line(f"{key}_baseline", f"  release {RELEASE}", unit)
    yield Line(f"{key}_ratio", "  relative to it", "times", at_most=1.5)


def _list_call_lines() -> Iterator[Line]:
    for case, text in _CALL_CASES.items():
        yield Line(f"{case}_calls", text, "calls")
        yield Line(f"{case}_added_calls", f"  more than in release {RELEASE}", "calls", at_most=0)


LINES: Final = (
    Line("put_ms", "plain PUT, median", "ms"),
    Line("write_ms", "one write, median", "ms"),
    Line("write_ratio", "  relative to the PUT", "times", at_most=1.25),
    Line("write_mean_ratio", "  mean, relative to the PUT's mean", "times"),
    Line("write_p99_ms", "  99th percentile", "ms"),
    Line("concurrent_per_s", f"writes from {THREADS} threads", "per s"),
    Line("concurrent_per_put", "  in the time of one PUT", "writes", at_least=12),
    *_list_compared_lines("objects", "objects in the bucket after a day", "objects"),
    *_list_compared_lines("first_hour", "change segments left by its first hour", "objects"),
    *_list_compared_lines("recovery_s", "recovery after that day, median", "s"),
    Line("lost_writes", "acknowledged writes that the recovery has lost", "writes", at_most=0),
    Line("lost_writes_baseline", f"  release {RELEASE}", "writes"),
    *_list_call_lines(),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the options of `main`."""
    parser.add_argument("--only", nargs="+", choices=_PARTS, default=_PARTS, help="parts")
    parser.add_argument(
        "--all-single", action="store_true", help="one write in each second of the whole day"
    )


def main(as_json: bool, *, only: Sequence[str], all_single: bool) -> int:
    """Print the figures of the chosen parts."""
    figures: Figures = {}
    if "writes" in only:
        figures |= _measure_writes()
    if "day" in only:
        figures |= _measure_day(all_single=all_single)
    if "calls" in only:
        figures |= _compare_calls()
    question = (__doc__ or "").partition("\n")[0]
    return show(question, LINES, figures, as_json=as_json)


@contextmanager
def _open_bucket() -> Iterator[tuple[Path, DistantBucket]]:
    with (
        tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name,
        run_minio(Path(name)) as minio,
        delay_requests(minio.server) as bucket,
    ):
        bucket.latency_s = LATENCY_S
        yield Path(name), bucket


def _measure_writes() -> Figures:
    with _open_bucket() as (directory, bucket):
        site = DisklessSite(directory / "writes", bucket, dict(os.environ))
        # In this process, the node would share the GIL with the proxy.
        return run_in_new_process(measure_writes, bucket.server, site.build_arguments())


def _measure_day(*, all_single: bool) -> Figures:
    minutes = range(DAY_MINUTES)
    single = minutes if all_single else [*minutes[:HOUR_MINUTES], *minutes[-_LAST_SINGLE_MINUTES:]]
    release = build_environment(ensure_release_installed(RELEASE))
    with _open_bucket() as (directory, bucket):
        sites = [
            DisklessSite(directory / "checkout", bucket, dict(os.environ)),
            DisklessSite(directory / "release", bucket, release),
        ]
        with ThreadPoolExecutor(len(sites)) as pool:
            first_hours = list(pool.map(lambda site: site.write_day(single), sites))
            objects = list(pool.map(DisklessSite.upload_day, sites))
        recoveries = {site: list[Recovery]() for site in sites}
        for number in range(_RECOVERY_ROUNDS):
            for site in order_for_round(sites, number):
                recoveries[site].append(site.recover())
    times_s = [median(each.open_s for each in recoveries[site]) for site in sites]
    kept = [min(each.last_value for each in recoveries[site]) + 1 for site in sites]
    return {
        **_compare("objects", *objects),
        **_compare("first_hour", *first_hours),
        **_compare("recovery_s", *times_s),
        "lost_writes": DAY_MINUTES * 60 - kept[0],
        "lost_writes_baseline": DAY_MINUTES * 60 - kept[1],
    }


def _compare(key: str, ours: float, theirs: float) -> Figures:
    return {key: ours, f"{key}_baseline": theirs, f"{key}_ratio": ours / theirs}


def _compare_calls() -> Figures:
    ours = _count_calls(ROOT)
    theirs = _count_calls(ensure_release_installed(RELEASE, is_pure=True))
    figures = {f"{case}_calls": ours[case] for case in _CALL_CASES}
    return figures | {f"{case}_added_calls": ours[case] - theirs[case] for case in _CALL_CASES}


def _count_calls(library: Path) -> Figures:
    variable = f"PYTHONPATH={library}{os.pathsep}{ROOT}"
    command = sys.executable, "-P", "-m", "benchmarks.helpers.write_calls"
    return dict(json.loads(run("env", variable, *command, cwd=ROOT)))
