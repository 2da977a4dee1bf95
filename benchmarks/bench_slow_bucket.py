"""How long a recovery takes with a week of change segments, at one second for each listing page.

The bucket is that of `bench_repository`, behind a proxy that delays listings. After the restore,
the snapshots of the last `--days` are deleted, so that all their segments follow the newest
snapshot. Finally the proxy stops responding to listings.

Only the last segments have content, which is why the restore comes first. The confirmation and two
flushes are timed, and the longest time without output is recorded. Once listings fail, the figures
show how soon `backup flush` and `snapshot list` give up.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from benchmarks.helpers.preloaded_state import CLUSTER
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.week_of_backups import (
    RESTORE,
    SHORT_TAIL,
    generate_history,
    store_placeholders,
    write_config,
)
from heroctl_core import ControlPlane
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.storage.factory import open_segment_storage, open_storage
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.errors import StorageError
from heroctl_core.snapshot.archive import outline
from tests.harness.injectors.s3_faults import s3_faults
from tests.harness.servers.minio_server import run_minio
from tests.harness.servers.s3_server import S3Server

LINES: Final = (
    Line("restore_s", "snapshot restore --latest", "s"),
    Line("confirm_s", "cluster resume --others-destroyed", "s"),
    Line("first_flush_s", "backup flush, including the first snapshot", "s"),
    Line("flush_s", "backup flush", "s"),
    Line("quiet_s", "longest time without output", "s", at_most=15),
    Line("silent_flush_s", "silent bucket: backup flush", "s", at_most=15),
    Line("silent_list_s", "silent bucket: snapshot list", "s", at_most=15),
)


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """Add the number of days without a snapshot."""
    parser.add_argument("--days", type=int, choices=range(8), default=7)


def main(as_json: bool, days: int) -> int:
    """Print the figures."""
    with (
        tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name,
        run_minio(Path(name)) as store,
    ):
        figures = _measure(Path(name, "week"), store.create_bucket("week"), days)
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _measure(directory: Path, bucket: S3Server, days: int) -> dict[str, float]:
    figures = {"quiet_s": 0.0}

    def run(key: str, *words: str, exit_code: int = 0) -> None:
        figures[key], quiet_s = _time_command(directory / "server.yaml", words, exit_code)
        figures["quiet_s"] = max(figures["quiet_s"], quiet_s)

    snapshots = _store_week(directory, bucket)
    with s3_faults(bucket) as proxy:
        proxy.listing_delay_s = scale(1.0, small=0.05)
        config = write_config(directory, proxy.server)
        run("restore_s", *RESTORE, "--yes", "--confirm-cluster", CLUSTER)
        for name in snapshots[-days - 1 :]:
            open_storage(bucket.storage()).delete(name)
        with ControlPlane.open(config, socket=True) as plane:
            run("confirm_s", "cluster", "resume", "--others-destroyed")
            for key in ("first_flush_s", "flush_s"):
                plane.jobs.put(key, {})
                run(key, "backup", "flush")
            proxy.listing_delay_s = 3600.0
            run("silent_flush_s", "backup", "flush")
            run("silent_list_s", "snapshot", "list", exit_code=StorageError.exit_code)
    return figures


def _store_week(directory: Path, bucket: S3Server) -> list[str]:
    """Fill the bucket, and return the names of its snapshots, oldest first."""
    directory.mkdir()
    generate_key_file(directory / "key")
    placeholders, segments = generate_history(directory)
    store_placeholders(bucket, [*placeholders, *list(segments)[:-SHORT_TAIL]])
    changes = open_segment_storage(bucket.storage())
    snapshots = open_storage(bucket.storage())
    for name in list(segments)[-SHORT_TAIL:]:
        changes.put_bytes(name, segments[name])
    names = []
    for path in sorted(directory.glob("*.snapshot")):
        archive = outline(path)
        names.append(build_archive_record(archive).name)
        snapshots.put(names[-1], path, build_metadata(archive))
    return names


def _time_command(config: Path, words: tuple[str, ...], exit_code: int) -> tuple[float, float]:
    """Run `heroctl`, and return its duration and its longest time without output."""
    started_s = printed_s = time.monotonic()
    quiet_s = 0.0
    with subprocess.Popen(
        [sys.executable, "-m", "heroctl_cli", *words],
        env=os.environ | {"HEROCTL_CONFIG": str(config)},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ) as process:
        for line in process.stdout or ():
            sys.stderr.write(line)
            quiet_s = max(quiet_s, time.monotonic() - printed_s)
            printed_s = time.monotonic()
    if process.returncode != exit_code:
        raise RuntimeError(f"heroctl {' '.join(words)} exited with {process.returncode}")
    return time.monotonic() - started_s, quiet_s
