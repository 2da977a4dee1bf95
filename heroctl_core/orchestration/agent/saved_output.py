"""The last output of the versions that an agent has removed."""

from __future__ import annotations

import logging
import shutil
from pathlib import Path
from typing import Final

from ...errors import HeroctlError
from ...toolkit.files import write_atomic
from ..drivers.interface import Driver, InstanceConfig

SAVED_VERSIONS: Final = 3  # of each job

log = logging.getLogger("heroctl.agent")


class SavedOutput:
    """The files JOB/DIGEST.log in a private directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def save(self, driver: Driver, config: InstanceConfig) -> None:
        """Save an instance's output. A failure is only logged, because a removal may cure it."""
        path = self._directory / config.job / f"{config.digest}.log"
        try:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            path.parent.mkdir(exist_ok=True)
            write_atomic(path, driver.read_output(config, None)[0])
            older = [file for file in self.list_files(config.job).values() if file != path]
            for file in older[SAVED_VERSIONS - 1 :]:
                file.unlink()
        except (HeroctlError, OSError) as error:
            log.warning("cannot save the output of %s: %s", config.name, error)

    def list_jobs(self) -> list[str]:
        """Return the jobs that have saved output."""
        return [path.name for path in self._directory.glob("*")]

    def list_files(self, job: str) -> dict[str, Path]:
        """Return a job's files by digest, newest first. `job` may be any text."""
        files = (self._directory / job).glob("*.log") if job in self.list_jobs() else ()
        return {file.stem: file for file in sorted(files, key=lambda f: -f.stat().st_mtime_ns)}

    def delete(self, job: str) -> None:
        """Delete a job's files."""
        if job in self.list_jobs():
            shutil.rmtree(self._directory / job)
