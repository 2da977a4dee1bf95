"""Where the data of a job's volumes is, and which of it a spec leaves behind."""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

from .spec import JobSpec


class PlacedVolume(NamedTuple):
    """One of a job's named volumes on one machine."""

    machine: str
    name: str


def place_volumes(spec: JobSpec, machines: Iterable[str]) -> set[PlacedVolume]:
    """Return the volumes that `spec` uses if it runs on `machines`."""
    return {PlacedVolume(machine, volume.name) for machine in machines for volume in spec.volumes}


def select_left_volumes(volumes: set[PlacedVolume], spec: JobSpec) -> set[PlacedVolume]:
    """Return the `volumes` that `spec` runs without. A job without replicas is only paused."""
    return volumes - place_volumes(spec, spec.machines) if spec.replicas else set()


def describe_left_volume(volume: PlacedVolume) -> str:
    """Say where a volume's data stays, and how to use it again."""
    return (
        f"the data of volume {volume.name} stays on {volume.machine} and is not copied; "
        f"to use it again, run this job on {volume.machine} with that volume"
    )


def parse_placed_volumes(document: object) -> frozenset[PlacedVolume]:
    """Parse a JSON list of pairs, and drop whatever is malformed."""
    volumes = set()
    for item in document if isinstance(document, list) else ():
        match item:
            case [str(machine), str(name)]:
                volumes.add(PlacedVolume(machine, name))
    return frozenset(volumes)
