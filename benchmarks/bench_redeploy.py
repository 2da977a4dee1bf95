"""How long a deploy takes that discards the disk of one node with `recover=True`.

A service with a task and about 100 writes a second gets SIGTERM during a run of the task. The next
release then starts on an empty disk, with backups in MinIO. One release raises an exception in the
first line of its `with` block. Times count from the start of the process. Needs the MinIO that
`scripts/test --system` installs.
"""

from __future__ import annotations

import argparse
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.helpers.report import Line, show
from heroctl_core import generate_key_file
from tests.harness.polling import wait
from tests.harness.servers.minio_server import run_minio
from tests.harness.servers.s3_server import S3Server

_PROGRAM: Final = Path(__file__).parent / "helpers" / "redeployed_service.py"
_TIMEOUT_S: Final = 400  # This covers a recovery without a final sign, and its lock pause.
LINES: Final = (
    Line("acknowledged", "acknowledged writes", "writes"),
    Line("lost", "acknowledged writes lost", "writes", at_most=0),
    Line("write_p50_s", "start until the first write, median", "s"),
    Line("write_max_s", "start until the first write, slowest", "s", at_most=10),
    Line("lock_max_s", "start until a lock is granted, slowest", "s", at_most=10),
    Line("task_max_s", "start until the task runs, slowest", "s", at_most=10),
    Line("stop_max_s", "SIGTERM until the exit, slowest", "s", at_most=10),
    Line("unfinished_runs", "task runs that did not finish", "runs", at_most=0),
    Line("growth", "first write of the last deploy, relative to the 2nd", "times", at_most=1.5),
)


@dataclass(frozen=True, slots=True)
class _Release:
    """What one process of the service has reported, and when it started and stopped."""

    events: Mapping[str, Sequence[str]]
    started_s: float
    stop_duration_s: float

    def measure_until(self, event: str) -> float:
        """Return the seconds from the start until an event first happened."""
        return float(self.events[event][0]) - self.started_s


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Declare the options of `main`."""
    parser.add_argument("--deploys", type=int, default=20, help="from 4 on, one of them is broken")


def main(as_json: bool, *, deploys: int) -> int:
    """Start the service, deploy it repeatedly, and print the losses and the times."""
    if deploys < 2:
        sys.exit("--deploys must be at least 2")
    broken = deploys // 2 + 1 if deploys >= 4 else None
    releases = []
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        directory = Path(name)
        generate_key_file(directory / "cluster.key")
        with run_minio(directory) as minio:
            for number in range(deploys + 1):
                disk = directory / f"release-{number}"
                if number == broken:
                    _run_broken_release(disk, minio.server)
                else:
                    releases.append(_run_release(disk, minio.server))
                shutil.rmtree(disk)
    times = " ".join(f"{release.measure_until('write'):.1f}" for release in releases[1:])
    notes = [f"seconds until the first write of each working release: {times}"]
    question = (__doc__ or "").partition("\n")[0]
    return show(question, LINES, _summarize(releases), as_json=as_json, notes=notes)


def _start(disk: Path, server: S3Server, health: str) -> subprocess.Popen[bytes]:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("AWS_")}
    environment |= {
        "AWS_ENDPOINT_URL_S3": server.endpoint_url,
        "AWS_CA_BUNDLE": str(server.ca_file),
        "AWS_ACCESS_KEY_ID": server.access_key_id,
        "AWS_SECRET_ACCESS_KEY": server.secret_access_key,
        "AWS_DEFAULT_REGION": "us-east-1",
    }
    url = f"s3://{server.bucket}/service/"
    command = [sys.executable, "-P", str(_PROGRAM), disk.name, "cluster.key", url, health]
    with disk.with_suffix(".out").open("wb") as output, disk.with_suffix(".log").open("wb") as log:
        return subprocess.Popen(
            command, cwd=disk.parent, env=environment, stdout=output, stderr=log
        )


def _run_broken_release(disk: Path, server: S3Server) -> None:
    with _start(disk, server, "broken") as process:
        try:
            process.wait(_TIMEOUT_S)
        finally:
            process.kill()
    log = disk.with_suffix(".log").read_text()
    assert "this release is broken" in log, log


def _run_release(disk: Path, server: S3Server) -> _Release:
    def is_ready_to_stop() -> bool:
        events = _read_events(disk)
        is_in_run = len(events["task"]) > len(events["task_ended"]) > 1
        return process.poll() is not None or (is_in_run and bool(events["listed"]))

    started_s = time.monotonic()
    with _start(disk, server, "working") as process:
        try:
            wait(is_ready_to_stop, _TIMEOUT_S)
            stopped_s = time.monotonic()
            process.terminate()
            process.wait(_TIMEOUT_S)
        finally:
            process.kill()
            assert process.wait() == 0, disk.with_suffix(".log").read_text()
    return _Release(_read_events(disk), started_s, time.monotonic() - stopped_s)


def _read_events(disk: Path) -> Mapping[str, Sequence[str]]:
    events = defaultdict(list)
    for line in disk.with_suffix(".out").read_text().splitlines():
        event, _, value = line.partition(" ")
        events[event].append(value)
    return events


def _summarize(releases: Sequence[_Release]) -> dict[str, float]:
    """Return the figures. The first release has founded the cluster, and the last one checks it."""
    acknowledged = {name for release in releases[:-1] for name in release.events["acknowledged"]}
    deployed = releases[1:]
    writes_s = [release.measure_until("write") for release in deployed]
    unfinished = (len(each.events["task"]) - len(each.events["task_ended"]) for each in releases)
    return {
        "acknowledged": len(acknowledged),
        "lost": len(acknowledged.difference(releases[-1].events["found"])),
        "write_p50_s": median(writes_s),
        "write_max_s": max(writes_s),
        "lock_max_s": max(release.measure_until("lock") for release in deployed),
        "task_max_s": max(release.measure_until("task") for release in deployed),
        "stop_max_s": max(release.stop_duration_s for release in releases),
        "unfinished_runs": sum(unfinished),
        "growth": writes_s[-1] / writes_s[1],
    }
