"""Record in a job's status which machines have its data, and warn when the job leaves one."""

from __future__ import annotations

from dataclasses import replace

from ...toolkit.jobs import (
    JobSpec,
    JobStatus,
    PlacedVolume,
    describe_left_volume,
    place_volumes,
    select_left_volumes,
)
from .plan import Observation


def add_volumes(
    status: JobStatus, previous: JobStatus | None, spec: JobSpec, seen: Observation
) -> JobStatus:
    """Add the job's volumes to its status, with a warning for each one that `spec` leaves behind.

    Only the `previous` status remembers a machine that has stopped the job or was deleted.
    A warning ends with the first put after the job has become stable.
    """
    volumes = _find_reported_volumes(spec, seen)
    if previous is not None:
        volumes |= previous._volumes
        if previous.state != "stable" or previous.job_revision == status.job_revision:
            volumes |= previous._left_volumes
    left = select_left_volumes(volumes, spec)
    return replace(
        status,
        warnings=(*status.warnings, *map(describe_left_volume, sorted(left))),
        _volumes=frozenset(volumes - left),
        _left_volumes=frozenset(left),
    )


def _find_reported_volumes(spec: JobSpec, seen: Observation) -> set[PlacedVolume]:
    versions = seen.allocation.versions if seen.allocation else {}
    volumes = set()
    for machine, replica in seen.replicas.items():
        if replica.version and replica.version in versions:
            volumes |= place_volumes(versions[replica.version].spec, [machine])
        elif replica.version and not seen.has_target:  # A restore has lost the running version.
            volumes |= place_volumes(spec, [machine])
    return volumes
