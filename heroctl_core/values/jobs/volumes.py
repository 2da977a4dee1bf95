"""Where the data of a job's volumes is, and which of it a spec leaves behind."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import product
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


def describe_swap(volumes: set[PlacedVolume], left: set[PlacedVolume], spec: JobSpec) -> str | None:
    """Say how `spec` swaps one of the `left` volumes for one that is not among the `volumes`."""
    new_machines = set(spec.machines) - {each.machine for each in volumes}
    swaps = [
        (old, new)
        for old, new in product(left, place_volumes(spec, spec.machines) - volumes)
        if old.machine == new.machine
        or (old.machine not in spec.machines and new.machine in new_machines)
    ]
    if not swaps:
        return None
    old, new = min(swaps)
    kind = "volumes" if old.machine == new.machine else "machines"
    return (
        f"volume {new.name} on {new.machine} would start without the data of volume {old.name} on "
        f"{old.machine}, so nothing was changed; list both {kind} until you have copied the data"
    )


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
