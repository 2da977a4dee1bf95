"""The unnamed volumes that removed containers leave behind, for each VOLUME of their image."""

from __future__ import annotations

import logging
from collections.abc import Collection
from pathlib import Path

from .engine import ContainerEngine
from .interface import DriverError

log = logging.getLogger("heroctl.agent")


class OrphanedVolumes:
    """A record with an empty file `JOB@VOLUME` for each volume."""

    def __init__(self, directory: Path, engine: ContainerEngine) -> None:
        self._directory = directory
        self._engine = engine

    def list_jobs(self) -> set[str]:
        return {path.name.partition("@")[0] for path in self._directory.glob("*@*")}

    def add(self, job: str, volumes: Collection[str]) -> None:
        """Record the volumes of a container that is about to be removed."""
        for volume in volumes:
            self._directory.mkdir(exist_ok=True)
            (self._directory / f"{job}@{volume}").touch()
            log.info("keeping the unnamed volume %s of job %s", volume, job)

    def delete(self, job: str, kept: Collection[str] = ()) -> None:
        """Delete the job's volumes except `kept`. One that is in use stays until the next call."""
        for path in self._directory.glob(f"{job}@*"):
            if (volume := path.name.partition("@")[2]) in kept:
                continue
            try:
                if volume in self._engine.list_volumes():
                    self._engine.run("volume", "rm", volume)
            except DriverError as error:
                log.warning("cannot delete the volume %s of job %s: %s", volume, job, error)
            else:
                path.unlink(missing_ok=True)
