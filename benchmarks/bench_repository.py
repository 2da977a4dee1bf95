"""How much is lost with `every_s: 1`, and how fast a restore is planned from a week of segments.

Both parts use MinIO over TLS on this machine; `scripts/test --system` installs it. First, three
nodes are killed under load and deleted, and a new node restores from the bucket. Then commands run
against a bucket with a snapshot for each day and one write in each segment. The segments before the
last daily snapshot are placeholders with proper names: commands can list them but not use them.
"""

from __future__ import annotations

import os
import random
import shutil
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Final

from benchmarks.helpers.preloaded_state import CLUSTER, job_name, job_spec
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.week_of_backups import (
    LONG_TAIL,
    RESTORE,
    SEGMENTS,
    SHORT_TAIL,
    generate_history,
    store_placeholders,
    write_config,
)
from heroctl_cli.local.cluster import LocalCluster
from heroctl_core import Client, ControlPlane
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.storage.factory import open_segment_storage, open_storage
from heroctl_core.config.flatten import to_json_tree
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.errors import HeroctlError
from heroctl_core.snapshot.archive import outline
from tests.harness.servers.minio_server import run_minio
from tests.harness.servers.s3_server import S3Server

LOSS_ROUNDS: Final = scale(3, small=1)
WRITES_PER_S: Final = 100
COMMAND_ROUNDS: Final = scale(3, small=1)
LINES: Final = (
    Line("lost_max_s", "every_s 1, all nodes destroyed: most lost", "s", at_most=2),
    Line("lost_median_s", "median lost", "s"),
    Line("short_s", f"restore plan, {SHORT_TAIL:,} segments after the snapshot", "s", at_most=2),
    Line("short_cpu_s", "its CPU", "s"),
    Line("short_selected_cpu_s", "its CPU until the selection is printed", "s"),
    Line("short_requests", "its requests", ""),
    Line("short_pages", "its listings of segments", "pages"),
    Line("long_s", f"restore plan, {LONG_TAIL:,} segments after the snapshot", "s", at_most=2),
    Line("long_cpu_s", "its CPU", "s"),
    Line("long_selected_cpu_s", "its CPU until the selection is printed", "s"),
    Line("long_requests", "its requests", ""),
    Line("long_pages", "its listings of segments", "pages"),
    Line("doctor_s", "backup doctor", "s"),
    Line("doctor_cpu_s", "its CPU", "s"),
    Line("doctor_pages", "its listings of segments", "pages"),
    Line("segments", "segments in a complete listing of the bucket", ""),
)

# The command line, with one line on stderr for each HTTP request. It ends with the CPU time.
_TRACED_CLI: Final = """
import os, time, urllib3
from heroctl_cli.main import main
send = urllib3.HTTPConnectionPool.urlopen
def urlopen(pool, method, url, *arguments, **options):
    os.write(2, f"request {method} {url} {time.process_time()}\\n".encode())
    return send(pool, method, url, *arguments, **options)
urllib3.HTTPConnectionPool.urlopen = urlopen
main()
"""


def main(as_json: bool) -> int:
    """Print the figures."""
    with (
        tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name,
        run_minio(Path(name)) as store,
    ):
        buckets = [store.create_bucket(f"loss-{number}") for number in range(LOSS_ROUNDS)]
        lost = [_measure_loss(Path(name, item.bucket), item) for item in buckets]
        figures = {"lost_max_s": max(lost), "lost_median_s": statistics.median(lost)}
        figures |= _measure_week(Path(name, "week"), store.create_bucket("week"))
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _measure_loss(directory: Path, bucket: S3Server) -> float:
    """Return the time from the first acknowledged write that was lost until the nodes died."""
    directory.mkdir()
    acknowledged_s: list[float] = []
    storage = to_json_tree(bucket.storage()) | {"secret_access_key": bucket.secret_access_key}
    backup = {"enabled": True, "continuous": {"every_s": 1}, "storage": storage}
    with LocalCluster(directory / "old", name=CLUSTER, blocks={"backup": backup}) as cluster:
        shutil.copy(cluster.key_file, directory / "key")
        cluster.start(bootstrap=True)
        cluster.wait_for_all_voters()
        snapshots = open_storage(bucket.storage())
        cluster.wait(lambda: list(snapshots.list()), "the first snapshot is stored")
        socket = cluster.nodes[cluster.wait_leader()].socket
        writer = threading.Thread(target=_write_jobs, args=(socket, acknowledged_s))
        writer.start()
        time.sleep(4 + random.random())  # the kill may fall anywhere in the interval
        if not writer.is_alive():
            raise RuntimeError("the writer failed before the nodes were killed")
        killed_s = time.monotonic()
        cluster.kill()
        writer.join()
    shutil.rmtree(cluster.directory)
    _run_command(write_config(directory, bucket), *RESTORE, "--yes", "--confirm-cluster", CLUSTER)
    with ControlPlane.open(directory / "server.yaml") as plane:
        restored = {job.name for job in plane.jobs.list()}
    lost = (at_s for number, at_s in enumerate(acknowledged_s) if job_name(number) not in restored)
    return max(0.0, killed_s - next(lost, killed_s))


def _write_jobs(socket: Path, acknowledged_s: list[float]) -> None:
    """Write numbered jobs until the node is gone, and record when each was acknowledged."""
    with Client(f"unix:{socket}", fail_fast=True).within(5.0) as client:
        while True:
            number = len(acknowledged_s)
            path = f"/v1/jobs/{job_name(number)}"
            body = {"spec": job_spec(number)}
            try:
                client.request("PUT", path, body=body)
            except HeroctlError:
                return
            acknowledged_s.append(time.monotonic())
            time.sleep(1 / WRITES_PER_S)


def _measure_week(directory: Path, bucket: S3Server) -> dict[str, float]:
    directory.mkdir()
    generate_key_file(directory / "key")
    config = write_config(directory, bucket)
    changes = open_segment_storage(bucket.storage())
    placeholders, segments = generate_history(directory)
    store_placeholders(bucket, placeholders)
    with ThreadPoolExecutor(8) as pool:
        list(pool.map(changes.put_bytes, segments, segments.values()))
    *daily, recent = sorted(directory.glob("*.snapshot"))
    figures: dict[str, float] = {}
    for key, snapshots in (("long", daily), ("short", [recent])):
        for path in snapshots:
            found = outline(path)
            open_storage(bucket.storage()).put(
                build_archive_record(found).name, path, build_metadata(found)
            )
        figures |= _measure_command(key, config, *RESTORE, "--dry-run", expect=f"{SEGMENTS}")
    figures |= _measure_command("doctor", config, "backup", "doctor", "--config", str(config))
    figures["segments"] = sum(1 for _ in changes.list())
    return figures


def _measure_command(key: str, config: Path, *words: str, expect: str = "") -> dict[str, float]:
    """Return a command's time and CPU, including Python's start, and its pages of segments."""
    times_s = []
    before = os.times()
    for _ in range(COMMAND_ROUNDS):
        started = time.monotonic()
        output = _run_command(config, *words)
        times_s.append(time.monotonic() - started)
    if expect not in "".join(line for line in output if not line.startswith("request ")):
        raise RuntimeError(f"heroctl {' '.join(words)} did not print {expect}")
    cpu_s = sum(os.times()[2:4]) - sum(before[2:4])  # of child processes
    figures = {
        f"{key}_s": statistics.median(times_s),
        f"{key}_cpu_s": cpu_s / COMMAND_ROUNDS,
        f"{key}_pages": _count_pages(output),
    }
    if expect:
        selected = next(n for n, line in enumerate(output) if "; downloading " in line)
        following = next(line for line in output[selected:] if line.startswith("request "))
        figures[f"{key}_selected_cpu_s"] = float(following.split()[-1])
        figures[f"{key}_requests"] = sum(line.startswith("request ") for line in output)
    return figures


def _count_pages(output: list[str]) -> int:
    """Count the requests that list segments. Each returns at most 1,000 names."""
    return sum(line.startswith("request GET") and "changes%2F" in line for line in output)


def _run_command(config: Path, *words: str) -> list[str]:
    """Run `heroctl`, and return the lines of both its outputs."""
    result = subprocess.run(
        [sys.executable, "-c", _TRACED_CLI, *words],
        env=os.environ | {"HEROCTL_CONFIG": str(config)},
        capture_output=True,
        text=True,
        check=False,
    )
    lines = (result.stdout + result.stderr).splitlines()
    if result.returncode:
        message = "\n".join(line for line in lines if not line.startswith("request "))
        raise RuntimeError(f"heroctl {' '.join(words)} exited with {result.returncode}: {message}")
    return lines
