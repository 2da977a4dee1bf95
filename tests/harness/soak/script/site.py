"""A machine that runs the script, and a bucket in MinIO, on a simulated clock."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final

import boto3

from heroctl_core import generate_key_file
from tests.harness.mishaps.bucket import PREFIX, OffsiteBucket
from tests.harness.polling import DEADLINE_S
from tests.harness.servers.minio_server import run_minio

from ..clock import AgingClock, RunningClock
from ..site import HEROCTL, SETTLE_S, START, SoakFailure
from .kills import Kill
from .process import RunFollower, RunOutcome

_PROGRAM: Final = Path(__file__).with_name("program.py")
_PRINT_ROWS: Final = """import json, sys
from heroctl_core import ControlPlane
with ControlPlane.open(data_dir=sys.argv[1], key_file=sys.argv[2]) as cp:
    print(json.dumps({row.name: row.value for row in cp.settings.list()}))
"""


class ScriptSite:
    """The files, the bucket and the clock of one script.

    Attributes:
        url: The script's backup destination.
        disk: The script's data directory.
    """

    def __init__(
        self, directory: Path, clock: AgingClock, bucket: OffsiteBucket, env: Mapping[str, str]
    ) -> None:
        """Create the key. `env` has further variables for the processes."""
        self.clock = clock
        self.url = f"s3://{bucket.name}/{PREFIX}"
        self.disk = directory / "state"
        self._directory = directory
        self._bucket = bucket
        self._key_file = directory / "cluster.key"
        generate_key_file(self._key_file)
        self._env = {n: v for n, v in os.environ.items() if not n.startswith(("HEROCTL_", "AWS_"))}
        self._env |= {
            "HOME": str(directory),
            "HEROCTL_DATA_DIR": str(directory / "restored"),
            "AWS_ENDPOINT_URL": bucket.gateway.endpoint,
            "AWS_ACCESS_KEY_ID": "example",
            "AWS_SECRET_ACCESS_KEY": "example",
            "AWS_DEFAULT_REGION": "us-east-1",
            "AWS_EC2_METADATA_DISABLED": "true",
            **clock.env,
            **env,
        }
        self._client = boto3.client(
            "s3",
            endpoint_url=bucket.gateway.endpoint,
            region_name="us-east-1",
            aws_access_key_id="example",
            aws_secret_access_key="example",
        )

    def run_script(
        self, name: str, arguments: Mapping[str, object], rows: Mapping[str, str], kill: Kill | None
    ) -> tuple[RunOutcome, str]:
        """Run the script with further arguments for `open`, and return its outcome and its log."""
        arguments = {"data_dir": str(self.disk), "key_file": str(self._key_file), **arguments}
        # A script that waits for an operator must not outlive this process.
        command = ["setpriv", "--pdeathsig", "KILL", "--", sys.executable, "-P", str(_PROGRAM)]
        log_file = self._directory / f"{name}.log"
        end_s = self.clock.now_s() + SETTLE_S
        with (
            log_file.open("wb") as log,
            subprocess.Popen(
                [*command, json.dumps(arguments), json.dumps(rows)],
                cwd=self._directory,
                env=self._env,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            ) as process,
        ):
            follower = RunFollower(process, kill)
            self._bucket.gateway.on_change = follower.count_step
            outcome = follower.wait_for_exit(lambda: self.clock.now_s() > end_s)
        return outcome, log_file.read_text()

    def list_upload_times(self) -> dict[str, float]:
        """Return the simulated Unix time at which each object was stored, by its key."""
        pages = self._client.get_paginator("list_objects_v2").paginate(Bucket=self._bucket.name)
        objects = (each for page in pages for each in page.get("Contents", ()))
        return {each["Key"]: each["LastModified"].timestamp() for each in objects}

    def list_file_sizes(self) -> list[int]:
        """Return the size of each file in the data directory."""
        return [path.stat().st_size for path in self.disk.rglob("*") if path.is_file()]

    def restore_rows(self) -> dict[str, str]:
        """Restore the backup into another directory, and return its settings.

        The restore may only read, so that it cannot repair or disturb the script's backups.

        Raises:
            SoakFailure: The backup cannot be restored.
        """
        target = self._directory / "restored"
        options = ("--key-file", self._key_file, "--data-dir", target)
        self._bucket.allow_only("s3:GetObject", "s3:ListBucket", "s3:GetBucketVersioning")
        try:
            self._run_python(
                *HEROCTL, "recover", self.url, *options, "--yes", "--confirm-cluster", "heroctl"
            )
            return dict(json.loads(self._run_python("-c", _PRINT_ROWS, target, self._key_file)))
        finally:
            self._bucket.allow_all()
            shutil.rmtree(target, ignore_errors=True)

    def _run_python(self, *arguments: str | Path) -> str:
        result = subprocess.run(
            [sys.executable, *arguments],
            cwd=self._directory,
            env=self._env,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=5 * DEADLINE_S,
        )
        if result.returncode != 0:
            raise SoakFailure(" ".join(result.stderr.split()))
        return result.stdout


@contextmanager
def open_script_site(directory: Path, env: Mapping[str, str]) -> Iterator[ScriptSite]:
    """Start the clock and MinIO. The clock watches all children, so use a process for each site."""
    (directory / "minio").mkdir(parents=True)
    with (
        run_minio(directory / "minio") as minio,
        closing(RunningClock(directory, START.timestamp())) as clock,
    ):
        bucket = OffsiteBucket(minio, clock.now_s)
        with closing(bucket.gateway):
            yield ScriptSite(directory, clock, bucket, env)
