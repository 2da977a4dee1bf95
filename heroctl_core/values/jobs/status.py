"""The status that the scheduler writes for a job with `run_by: heroctl`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from typing import TYPE_CHECKING, Any, Final, Literal

from ...base.deferred import dataclass
from ...base.recorded_phrases import READY_VERSION
from .volumes import PlacedVolume, parse_placed_volumes

if TYPE_CHECKING:
    from ..rows import Job

JobState = Literal["waiting", "rolling", "stable", "failed", "held"]
HELD_MESSAGE: Final = "it came out of a backup, so nothing is started, replaced or stopped"
_OPTIONAL_KEYS: Final = {"restarts": dict, "crash_loop": str, "failed_on": str, "is_stalled": bool}
_RESUMED_MESSAGE: Final = (
    "the scheduler has not run since the restore; after an offline restore, it starts two minutes "
    "after the cluster is confirmed"
)


@dataclass(frozen=True, slots=True)
class JobStatus:
    """The progress of a job.

    Attributes:
        state: Whether the job is blocked, rolling out, fully ready, stopped by a failed rollout, or
            held after a restore.
        job_revision: The revision of the job row that this status describes.
        desired: The number of replicas that the spec asks for.
        running: The number of replicas that are ready, in any version.
        version: The digest of the version that the job row asks for, if it is known.
        message: The reason for the state, or an empty string.
        machines: A short description of the replica on each machine.
        warnings: The reasons why a rollout of the job would not be safe, and where it left data.
        restarts: How often each machine's replica has restarted. Those without any are omitted.
        crash_loop: Where and why a replica has restarted three times within ten minutes, or None.
        failed_on: The machine on which the version of a failed rollout failed, if that is known.
        is_stalled: Whether the job has waited too long without progress, which raises an alert.
    """

    state: JobState
    job_revision: int
    desired: int
    running: int
    version: str | None = None
    message: str = ""
    machines: Mapping[str, str] = field(default_factory=dict)
    warnings: tuple[str, ...] = ()
    restarts: Mapping[str, int] = field(default_factory=dict, kw_only=True)
    crash_loop: str | None = field(default=None, kw_only=True)
    failed_on: str | None = field(default=None, kw_only=True)
    is_stalled: bool = field(default=False, kw_only=True)
    # The machines on which `version` is ready.
    _ready_on: tuple[str, ...] = field(default=(), kw_only=True, repr=False, compare=False)
    # The drained machines that could run the missing replicas, if the job waits for nothing else.
    _drained: tuple[str, ...] = field(default=(), kw_only=True, repr=False, compare=False)
    # The volumes that the job has used, divided into those that its spec keeps and leaves behind.
    _volumes: frozenset[PlacedVolume] = field(
        default=frozenset(), kw_only=True, repr=False, compare=False
    )
    _left_volumes: frozenset[PlacedVolume] = field(
        default=frozenset(), kw_only=True, repr=False, compare=False
    )
    _is_from_backup: bool = field(default=False, kw_only=True, repr=False, compare=False)

    @property
    def is_counted(self) -> bool:
        """Whether `running` is known, which it is not until the scheduler runs after a restore."""
        return bool(self.machines) or not (self.state == "held" or self._is_from_backup)

    def to_json(self) -> dict[str, Any]:
        """Return the status as a JSON object."""
        document: dict[str, Any] = {name: getattr(self, name) for name in self.__match_args__}
        document |= {name: getattr(self, name) for name in _OPTIONAL_KEYS if getattr(self, name)}
        if self._drained:
            document["drained"] = list(self._drained)
        for key, volumes in (("volumes", self._volumes), ("left_volumes", self._left_volumes)):
            if volumes:
                document[key] = sorted(map(list, volumes))
        return document | {"warnings": list(self.warnings), "ready_on": list(self._ready_on)}

    @classmethod
    def from_json(cls, document: object) -> JobStatus | None:
        """Parse the status of a job.

        Args:
            document: The job's `status`.

        Returns:
            The status, or None if it is missing or another program wrote it.
        """
        match document:
            case {
                "state": "waiting" | "rolling" | "stable" | "failed" | "held" as state,
                "job_revision": int(revision),
                "desired": int(desired),
                "running": int(running),
                "version": str() | None as version,
                "message": str(message),
                "machines": dict(machines),
                **more,
            } if type(desired) is type(running) is int:  # The pattern also matches booleans.
                listed = more.get("warnings")
                warnings = tuple(map(str, listed)) if isinstance(listed, list) else ()
                optional: dict[str, Any] = {
                    key: more[key]
                    for key, kind in _OPTIONAL_KEYS.items()
                    if type(more.get(key)) is kind
                }
                if not isinstance(ready := more.get("ready_on"), list):
                    prefix = READY_VERSION.format(version)
                    ready = [m for m, text in machines.items() if str(text).startswith(prefix)]
                optional["_ready_on"] = tuple(map(str, ready))
                if isinstance(drained := more.get("drained"), list):
                    optional["_drained"] = tuple(map(str, drained))
                optional["_volumes"] = parse_placed_volumes(more.get("volumes"))
                optional["_left_volumes"] = parse_placed_volumes(more.get("left_volumes"))
                counts = (revision, desired, running)
                return cls(state, *counts, version, message, machines, warnings, **optional)
        return None


def derive_status(job: Job, restored_revision: int) -> JobStatus:
    """Return the present status of a job with `run_by: heroctl`.

    The stored status does not apply if it came out of a backup or describes an earlier put.
    """
    is_recent = max(job.revision, job.status_revision or 0) > restored_revision
    stored = JobStatus.from_json(job.status) if is_recent else None
    if stored is not None and stored.job_revision == job.revision:
        return stored
    machines = job.spec.get("machines")
    replicas = job.spec.get("replicas")
    desired = len(machines) if type(machines) is list else replicas if type(replicas) is int else 1
    running = stored.running if stored else 0
    if job.revision <= restored_revision:
        return JobStatus("held", job.revision, desired, running, message=HELD_MESSAGE)
    is_from_backup = 0 < (job.status_revision or 0) <= restored_revision
    message = _RESUMED_MESSAGE if is_from_backup else "the scheduler has not processed it yet"
    return JobStatus(
        "waiting", job.revision, desired, running, message=message, _is_from_backup=is_from_backup
    )
