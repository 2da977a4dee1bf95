"""How long a deploy takes that discards the disk of one node with `recover=True`.

A service with a task and a thread that keeps writing gets SIGTERM during a run of the task. The
next release then starts on an empty disk, with backups in MinIO behind 40 ms of latency. Times
count from the start of the process. Needs the MinIO that `scripts/test --system` installs.

The `new` bucket starts empty, and one of its releases raises an exception in the first line of its
`with` block. The others have a generated history of ten deploys a day: a `week`, a `year`, and a
`legacy` year with release 0.10.0. A measured start runs until its background work has ended. In
each bucket, one release closes directly after its first write, and the last looks for every
acknowledged write. Retention deletes in batches, with pauses that count as the end of its work, so
the second `legacy` start still meets most of the expired change segments.

The service keeps writing until it is refused. Each generated deploy has a claim, a snapshot and two
change segments.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.helpers.backdated_uploads import upload_backdated
from benchmarks.helpers.baseline import Environment, install_baseline
from benchmarks.helpers.deploy_history import DeployHistory, generate_objects
from benchmarks.helpers.deploys import (
    PREFIX,
    DeployedRelease,
    Deployer,
    Ending,
    list_background_requests,
)
from benchmarks.helpers.distant_bucket import delay_requests
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from heroctl_core.backup.naming.names import parse_archive_name
from heroctl_core.backup.storage.factory import open_storage
from heroctl_core.crypto.keys import generate_key_file, load_key_file
from tests.harness.releases import LATEST
from tests.harness.servers.minio_server import run_minio

Figures = dict[str, float]


@dataclass(frozen=True, slots=True)
class _MeasuredStart:
    """The prefix of a start's keys and labels, and its goal."""

    name: str
    at_most_s: float | None = None


@dataclass(frozen=True, slots=True)
class _AgedBucket:
    """A generated history, and the starts that are measured after it."""

    history: DeployHistory
    starts: Sequence[_MeasuredStart]


_YEAR: Final = scale(3650, small=8)
_SECOND: Final = _MeasuredStart("second", 8)
_AGED: Final = {
    "week": _AgedBucket(DeployHistory(scale(70, small=4)), [_MeasuredStart("week", 8)]),
    "year": _AgedBucket(DeployHistory(_YEAR), [_MeasuredStart("year", 10)]),
    "legacy": _AgedBucket(
        DeployHistory(_YEAR, is_legacy=True),
        [_MeasuredStart("legacy_1st"), _MeasuredStart("legacy_2nd")],
    ),
}
_BUCKETS: Final = ("new", *_AGED)
_STOP_LINES: Final = (
    Line("acknowledged", "acknowledged writes", "writes"),
    Line("lost", "acknowledged writes lost", "writes", at_most=0),
    Line("immediate_close_s", "close() directly after the first write", "s", at_most=10),
    Line("stop_max_s", "SIGTERM until the exit, slowest", "s", at_most=10),
    Line("unsigned_stops", "stops without a final sign", "stops", at_most=0),
    Line("unfinished_runs", "task runs that did not finish", "runs", at_most=0),
)


def _prefix_lines(name: str, *lines: Line) -> Iterator[Line]:
    label = name.replace("_", ", ")
    for line in lines:
        yield replace(line, key=f"{name}_{line.key}", text=f"{label}: {line.text}")


def _list_start_lines(start: _MeasuredStart) -> Iterator[Line]:
    return _prefix_lines(
        start.name,
        Line("write_s", "start until the first write", "s", at_most=start.at_most_s),
        Line("lock_s", "start until a lock is granted", "s", at_most=start.at_most_s),
        Line("task_s", "start until the task runs", "s", at_most=start.at_most_s),
        Line("objects", "objects read before open returns", "objects"),
        Line("reads", "GET and HEAD before open returns", "requests"),
        Line("listings", "listings before open returns", "pages"),
        Line("requests", "requests until the exit", "requests"),
        Line("pruned_s", "start until retention has run", "s"),
        Line("deleted", "objects deleted", "objects"),
        Line("close_s", "close()", "s", at_most=10),
        Line("open_peak_mb", "peak memory until open returns", "MB"),
        Line("peak_mb", "peak memory with background work", "MB"),
        Line("needed_mb", "memory by the sizing rule", "MB"),
        Line("memory_ratio", "peak relative to the sizing rule", "times", at_most=1),
    )


def _list_aged_lines() -> Iterator[Line]:
    for name, bucket in _AGED.items():
        for start in bucket.starts:
            yield from _list_start_lines(start)
        count = len(bucket.history.retained)
        retained = Line("retained", "generated deploys that retention kept", "", at_least=count)
        yield from _prefix_lines(name, *_STOP_LINES, retained)


LINES: Final = (
    *_STOP_LINES,
    Line("write_p50_s", "start until the first write, median", "s"),
    Line("write_max_s", "start until the first write, slowest", "s", at_most=10),
    Line("lock_max_s", "start until a lock is granted, slowest", "s", at_most=10),
    Line("task_max_s", "start until the task runs, slowest", "s", at_most=10),
    Line("growth", "first write of the last deploy, relative to the 2nd", "times", at_most=1.5),
    *_list_start_lines(_SECOND),
    *_list_aged_lines(),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the options of `main`."""
    parser.add_argument(
        "--deploys", type=int, default=10, help="in the new bucket; from 4 on, one is broken"
    )
    parser.add_argument("--only", nargs="+", choices=_BUCKETS, default=_BUCKETS, help="buckets")
    parser.add_argument("--release", choices=[LATEST], help="deploy this instead of the checkout")


def main(as_json: bool, *, deploys: int, only: Sequence[str], release: str | None) -> int:
    """Deploy the service repeatedly with each bucket, and print the losses and the times."""
    if deploys < 2:
        sys.exit("--deploys must be at least 2")
    environment = install_baseline(release)
    figures: Figures = {}
    notes = []
    for name in only:
        with _open_deployer(environment) as deployer:
            if name in _AGED:
                releases, measured = _measure_aged_bucket(deployer, name)
            else:
                releases, measured = _measure_new_bucket(deployer, deploys)
        figures |= measured
        times = " ".join(f"{seconds:.1f}" for seconds in _list_times(releases, "write"))
        notes.append(f"{name}: seconds until the first write of each working release: {times}")
    question = (__doc__ or "").partition("\n")[0]
    return show(question, LINES, figures, as_json=as_json, notes=notes)


@contextmanager
def _open_deployer(environment: Environment | None) -> Iterator[Deployer]:
    with (
        tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name,
        run_minio(Path(name)) as minio,
        delay_requests(minio.server) as bucket,
    ):
        key_file = Path(name, "cluster.key")
        generate_key_file(key_file)
        yield Deployer(bucket, key_file, environment)


def _plan_endings(deploys: int) -> list[Ending]:
    """Return how each deploy in the new bucket ends. The second is the measured one."""
    endings = [Ending.DURING_RUN] * deploys
    endings[0] = Ending.IMMEDIATE
    endings[1] = Ending.SETTLED
    if deploys >= 4:
        endings[deploys // 2] = Ending.BROKEN
    return endings


def _measure_new_bucket(deployer: Deployer, deploys: int) -> tuple[list[DeployedRelease], Figures]:
    founder = deployer.deploy(Ending.DURING_RUN)
    releases = [deployer.deploy(ending) for ending in _plan_endings(deploys)]
    writes_s = _list_times(releases, "write")
    return releases, {
        **_summarize_stops([founder, *releases]),
        **_prefix_keys(_SECOND.name, _summarize_start(releases[1])),
        "write_p50_s": median(writes_s),
        "write_max_s": max(writes_s),
        "lock_max_s": max(_list_times(releases, "lock")),
        "task_max_s": max(_list_times(releases, "task")),
        "growth": writes_s[-1] / writes_s[1],
    }


def _measure_aged_bucket(deployer: Deployer, name: str) -> tuple[list[DeployedRelease], Figures]:
    history = _AGED[name].history
    server = deployer.bucket.upstream
    key = load_key_file(deployer.key_file)
    now_ms = time.time_ns() // 1_000_000
    objects = generate_objects(history, key, deployer.key_file.parent, now_ms)
    upload_backdated(server, PREFIX, objects)
    figures: Figures = {}
    releases = []
    for start in _AGED[name].starts:
        releases.append(deployer.deploy(Ending.SETTLED))
        figures |= _prefix_keys(start.name, _summarize_start(releases[-1]))
    releases.append(deployer.deploy(Ending.IMMEDIATE))
    releases.append(deployer.deploy(Ending.DURING_RUN))
    rows = [row for generation in history.generations for row in history.list_rows(generation)]
    figures |= _prefix_keys(name, _summarize_stops(releases, rows))
    listing = open_storage(server.storage(prefix=PREFIX)).list()
    stored = {parsed.generation for each in listing if (parsed := parse_archive_name(each.name))}
    figures[f"{name}_retained"] = len(stored.intersection(history.generations))
    return releases, figures


def _prefix_keys(name: str, figures: Mapping[str, float]) -> Figures:
    return {f"{name}_{key}": value for key, value in figures.items()}


def _list_times(releases: Sequence[DeployedRelease], event: str) -> list[float]:
    return [release.measure_until(event) for release in releases if release.events[event]]


def _summarize_start(release: DeployedRelease) -> Figures:
    reads = release.list_requested_keys("GET", "HEAD")
    background = list_background_requests(release.requests)
    needed_mb = int(release.events["needed_bytes"][0]) / 1e6
    return {
        "write_s": release.measure_until("write"),
        "lock_s": release.measure_until("lock"),
        "task_s": release.measure_until("task"),
        "objects": len(set(reads)),
        "reads": len(reads),
        "listings": len(release.list_requested_keys("LIST")),
        "requests": len(release.requests),
        "pruned_s": release.measure_until("pruned"),
        "deleted": sum(request.method == "DELETE" for request in background),
        "close_s": release.close_duration_s,
        "open_peak_mb": release.open_peak_mb,
        "peak_mb": release.peak_mb,
        "needed_mb": needed_mb,
        "memory_ratio": release.peak_mb / needed_mb,
    }


def _summarize_stops(releases: Sequence[DeployedRelease], generated: Sequence[str] = ()) -> Figures:
    """Return what the stops took and lost. The last release must also find the `generated` rows."""
    acknowledged = {name for release in releases[:-1] for name in release.events["acknowledged"]}
    immediate = next(release for release in releases if release.ending is Ending.IMMEDIATE)
    unfinished = (len(each.events["task"]) - len(each.events["task_ended"]) for each in releases)
    return {
        "acknowledged": len(acknowledged),
        "lost": len(acknowledged.union(generated).difference(releases[-1].events["found"])),
        "immediate_close_s": immediate.close_duration_s,
        "stop_max_s": max(release.stop_duration_s for release in releases),
        "unsigned_stops": sum(not release.has_final_sign for release in releases),
        "unfinished_runs": sum(unfinished),
    }
