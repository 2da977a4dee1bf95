"""The key, disks and destinations of one version of a sole node with `recover`."""

from __future__ import annotations

import json
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import yaml

from benchmarks.helpers.baseline import Environment
from benchmarks.helpers.distant_bucket import DistantBucket
from benchmarks.helpers.script_runs import undo_changes
from heroctl_core import generate_key_file
from heroctl_core.backup.storage import factory
from heroctl_core.config.model import Storage

_DESTINATION: Final = "far"
_NEVER: Final = "0 0 29 2 *"  # No scheduled snapshot may shorten the day's chain of segments.


@dataclass(frozen=True, slots=True)
class Recovery:
    """How long `open` took, and the number of the last write that it has restored."""

    open_s: float
    last_value: int


class DisklessSite:
    """A prefix of the bucket, whose node runs with the HeroCtl that `environment` imports."""

    def __init__(self, directory: Path, bucket: DistantBucket, environment: Environment) -> None:
        directory.mkdir()
        self._directory = directory
        self._bucket = bucket
        self._environment = environment
        self._prefix = f"{directory.name}/"
        self._near = directory / "near"
        generate_key_file(directory / "key")

    def build_arguments(self, storage: Mapping[str, object] | None = None) -> dict[str, Any]:
        """Return the arguments of `open` for a new, empty disk. The default is the bucket."""
        entry = self._bucket.server.format_yaml_entry(_DESTINATION, self._prefix)
        return {
            "data_dir": tempfile.mkdtemp(dir=self._directory),
            "key_file": str(self._directory / "key"),
            "backup": {"storage": [storage or yaml.safe_load(entry)], "schedule": _NEVER},
            "recover": True,
        }

    def write_day(self, single_minutes: Collection[int]) -> int:
        """Write a day to a directory, and return how many segments its first hour has left."""
        self._near.mkdir()
        storage = {"type": "local", "name": _DESTINATION, "path": str(self._near)}
        arguments = self.build_arguments(storage)
        return int(self._run("day_program", arguments, str(self._near), list(single_minutes)))

    def upload_day(self) -> int:
        """Copy every object of the directory to the bucket, and return their number."""
        near = Storage("local", _DESTINATION, path=self._near)
        far = self._bucket.upstream.storage(_DESTINATION, self._prefix)
        count = 0
        for open_storage, subdirectory in (
            (factory.open_storage, ""),
            (factory.open_segment_storage, factory.CHANGES),
            (factory.open_claim_storage, factory.CLAIMS),
        ):
            source = open_storage(near)
            target = open_storage(far)
            for listed in source.list():
                path = self._near / subdirectory / listed.name
                if metadata := source.head(listed.name).metadata:
                    target.put(listed.name, path, metadata)
                else:
                    target.put_bytes(listed.name, path.read_bytes())
                count += 1
        shutil.rmtree(self._near)
        return count

    def recover(self) -> Recovery:
        """Measure a recovery from the bucket, and undo its uploads."""
        server = self._bucket.server
        with undo_changes(server.directory / server.bucket / self._prefix):
            recovery = Recovery(*self._run("recovery_program", self.build_arguments()))
            time.sleep(10 * self._bucket.latency_s)  # The proxy still forwards abandoned requests.
        return recovery

    def _run(self, program: str, *arguments: object) -> Any:
        done = subprocess.run(
            [sys.executable, "-P", "-m", f"benchmarks.helpers.{program}"]
            + [json.dumps(argument) for argument in arguments],
            env=self._environment,
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)
