"""Give a script a past, and measure runs that each begin with the same disk and bucket."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from benchmarks.helpers.backdated_uploads import upload_backdated
from benchmarks.helpers.baseline import Environment
from benchmarks.helpers.deploy_history import DeployHistory, generate_objects
from benchmarks.helpers.distant_bucket import BucketRequest, DistantBucket, delay_requests
from heroctl_core.base.clock import DAY_MS
from heroctl_core.crypto.keys import generate_key_file, load_key_file
from tests.harness.servers.minio_server import run_minio

LATENCY_S: Final = 0.05
_PREFIX: Final = "prod/"
_SCRIPT: Final = Path(__file__).with_name("short_script.py")
_PAST_PROGRAM: Final = Path(__file__).with_name("past_program.py")


@dataclass(frozen=True, slots=True)
class ScriptRun:
    """The times of a run, its answered requests, and the warnings that it has printed."""

    run_s: float
    close_s: float
    requests: Sequence[BucketRequest]
    warnings: Sequence[str]

    def count_objects(self, method: str, suffix: str) -> int:
        """Return how many objects whose names end with `suffix` got a request with `method`."""
        keys = {request.key for request in self.requests if request.method == method}
        return sum(key.endswith(suffix) for key in keys)


class ScriptMachine:
    """The key, the disk and the bucket of a script."""

    def __init__(self, directory: Path, bucket: DistantBucket) -> None:
        self._directory = directory
        self._bucket = bucket
        self._url = f"s3://{bucket.server.bucket}/{_PREFIX}"
        self._key_file = directory / "cluster.key"
        self._disk = directory / "state"
        self._objects = bucket.server.directory / bucket.server.bucket / _PREFIX
        self._has_disk = False
        generate_key_file(self._key_file)

    def run_in_past(
        self, environment: Environment, *, days_ago: int, segments: int, snapshots: int
    ) -> None:
        """Add to the past of a script that keeps its disk, with a real node."""
        self._has_disk = True
        self._bucket.latency_s = 0
        self._bucket.backdate_s = days_ago * DAY_MS / 1000
        arguments = (self._build_arguments(), days_ago, segments, snapshots)
        with self._start(_PAST_PROGRAM, environment, *arguments) as process:
            _, log = process.communicate()
        assert process.returncode == 0, log
        self._bucket.backdate_s = 0

    def generate_past(self, history: DeployHistory, *, days_ago: int) -> None:
        """Store what a script without a disk has left, if its last run was `days_ago`."""
        ended_ms = time.time_ns() // 1_000_000 - days_ago * DAY_MS
        objects = generate_objects(
            history, load_key_file(self._key_file), self._directory, ended_ms
        )
        upload_backdated(self._bucket.upstream, _PREFIX, objects)

    def run_script(
        self, environment: Environment, *, is_continuous: bool = True, falls_silent: bool = False
    ) -> ScriptRun:
        """Measure a run, and undo it. With `falls_silent`, no request after the write returns."""
        bucket = self._bucket
        bucket.latency_s = LATENCY_S
        bucket.requests.clear()
        with undo_changes(self._objects), undo_changes(self._disk):
            started_s = time.monotonic()
            with self._start(_SCRIPT, environment, self._build_arguments(is_continuous)) as process:
                assert process.stdout is not None
                process.stdout.readline()
                bucket.is_silent = falls_silent
                close_s, log = process.communicate()
            run_s = time.monotonic() - started_s
            time.sleep(2 * LATENCY_S)  # The proxy still forwards a request that was abandoned.
        bucket.is_silent = False
        assert process.returncode == 0 or falls_silent, log
        return ScriptRun(run_s, float(close_s), tuple(bucket.requests), log.splitlines())

    def _build_arguments(self, is_continuous: bool = True) -> Mapping[str, object]:
        return {
            "data_dir": str(self._disk),
            "key_file": str(self._key_file),
            "backup": self._url if is_continuous else {"storage": [self._url], "continuous": None},
            "recover": not self._has_disk,
        }

    def _start(
        self, program: Path, environment: Environment, *arguments: object
    ) -> subprocess.Popen[str]:
        variables = {n: v for n, v in environment.items() if not n.startswith(("AWS_", "HEROCTL_"))}
        variables |= self._bucket.server.build_environment()
        variables |= {"AWS_DEFAULT_REGION": "us-east-1", "HOME": str(self._directory)}
        return subprocess.Popen(
            [sys.executable, "-P", program, *map(json.dumps, arguments)],
            cwd=self._directory,
            env=variables,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )


@contextmanager
def open_script_machine() -> Iterator[ScriptMachine]:
    """Start MinIO with an empty bucket, behind the delaying proxy."""
    with (
        tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name,
        run_minio(Path(name)) as minio,
        delay_requests(minio.server) as bucket,
    ):
        yield ScriptMachine(Path(name), bucket)


@contextmanager
def undo_changes(directory: Path) -> Iterator[None]:
    """Put a directory back afterwards. For MinIO's files, that is faster than new uploads."""
    directory.mkdir(mode=0o700, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix="heroctl-bench-") as name:
        saved = shutil.copytree(directory, Path(name, "saved"))
        os.sync()  # Otherwise the script's first fsync could wait for this copy.
        yield
        shutil.rmtree(directory)
        shutil.move(saved, directory)
