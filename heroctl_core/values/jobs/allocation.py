"""Allocations: the settings through which the scheduler tells agents what to run."""

from __future__ import annotations

import hashlib
import json
from collections.abc import Mapping
from dataclasses import field
from typing import Any, Final, NamedTuple

from ... import limits
from ...base.codec import pack
from ...base.deferred import dataclass
from ...errors import Invalid
from .setting_prefixes import ALLOCATIONS_PREFIX as ALLOCATIONS_PREFIX
from .setting_prefixes import DRAINS_PREFIX as DRAINS_PREFIX
from .setting_prefixes import RUNNING_PREFIX as RUNNING_PREFIX
from .spec import RUNTIME_KEYS, JobSpec, is_job_name, parse_job_spec

# In place of JOB: an agent that finds its machine taken by another keeps rewriting this setting.
RIVAL_NAME: Final = "_second-agent"
RIVAL_REFRESH_S: Final = 60.0
# In place of a digest: the machine continues with its previous order. Reports are untrusted, so a
# version that is known only from a report never becomes part of an allocation.
KEEP: Final = "keep"
_ROW_OVERHEAD_BYTES: Final = 128  # for the version, revision and times of a setting


def find_job_of_setting(name: str) -> str | None:
    """Return the job whose versions the setting `name` holds, or None for any other setting."""
    if name.startswith(ALLOCATIONS_PREFIX):
        return name.removeprefix(ALLOCATIONS_PREFIX)
    job = name.rpartition("/")[2]
    return job if name.startswith(RUNNING_PREFIX) and is_job_name(job) else None


class SecretStamp(NamedTuple):
    """One value of a secret. Version numbers repeat after a restore, but times do not."""

    version: int
    modified_ms: int


@dataclass(frozen=True, slots=True)
class JobVersion:
    """Everything that an agent needs to run a job: its spec, and which value each secret has."""

    spec: JobSpec
    secrets: Mapping[str, SecretStamp]

    @property
    def digest(self) -> str:
        """The version's name, which depends only on the runtime keys and the secrets' times."""
        document = self.spec.document
        runtime = {key: document[key] for key in RUNTIME_KEYS if document.get(key)}
        times = {name: stamp.modified_ms for name, stamp in self.secrets.items()}
        content = json.dumps([runtime, times], sort_keys=True)
        return hashlib.sha256(content.encode()).hexdigest()[:12]

    def to_json(self) -> dict[str, Any]:
        """Return the version as a JSON object."""
        secrets = {name: list(stamp) for name, stamp in self.secrets.items()}
        return {"spec": dict(self.spec.document), "secrets": secrets}

    @classmethod
    def from_json(cls, job: str, document: object) -> JobVersion:
        """Parse a version of `job`, or raise Invalid."""
        match document:
            case {"spec": spec_document, "secrets": dict(stamps)}:
                spec = parse_job_spec(job, spec_document)
                if stamps.keys() == spec.secret_names and all(map(_is_stamp, stamps.values())):
                    return cls(spec, {name: SecretStamp(*pair) for name, pair in stamps.items()})
        raise Invalid(f"a stored version of job {job} is malformed")


def _is_stamp(value: object) -> bool:
    return isinstance(value, list) and [type(item) for item in value] == [int, int]


@dataclass(frozen=True, slots=True)
class Allocation:
    """Which version of one job runs on which machine.

    Attributes:
        job_revision: The revision of the job row that this was planned from. For a deleted job, it
            is a revision at which the job existed; for a held job, that of the restore.
        machines: The digest that each machine must run, KEEP, or None if it must stop and confirm
            that. A machine that is not listed must not run the job either.
        versions: The versions that `machines`, `target` and `stable` refer to, by digest.
        target: The digest that the job row asks for, or None if the job is deleted or held.
        stable: The last digest that was ready on all machines, to which a rollback returns.
        failure: Why the rollout of `target` was stopped, or None.
        hold: The machines that must keep a replaced replica running for the proxies. Each maps to
            the `withdrawal` of its report that every proxy has confirmed, or to 0.
        trial: The target with a changed health check, which decides nothing until it has passed.
        failed_on: The machine on which `target` caused the `failure`, if that is known.
    """

    job_revision: int
    machines: Mapping[str, str | None] = field(default_factory=dict)
    versions: Mapping[str, JobVersion] = field(default_factory=dict)
    target: str | None = None
    stable: str | None = None
    failure: str | None = None
    hold: Mapping[str, int] = field(default_factory=dict)
    trial: JobVersion | None = None
    failed_on: str | None = None
    # What the tag of each version's image was resolved to, by the digest of the version.
    _image_digests: Mapping[str, tuple[str, ...]] = field(
        default_factory=dict, kw_only=True, repr=False
    )

    def is_order(self, restored_revision: int) -> bool:
        """Return whether agents may act on this, given a restored revision that was read later."""
        return self.job_revision > restored_revision

    def keeps(self, machine: str) -> bool:
        """Return whether `machine` must ignore this allocation and follow its previous order."""
        return self.machines.get(machine) == KEEP

    def find_version(self, machine: str) -> JobVersion | None:
        """Return the version that `machine` is ordered to run, or None if there is none."""
        return self.versions.get(self.machines.get(machine) or "")

    def to_json(self) -> dict[str, Any]:
        """Return the value of the allocation's setting."""
        images = {version: list(digests) for version, digests in self._image_digests.items()}
        return {
            "job_revision": self.job_revision,
            "machines": dict(self.machines),
            "versions": {digest: version.to_json() for digest, version in self.versions.items()},
            "target": self.target,
            "stable": self.stable,
            "failure": self.failure,
            **({"hold": dict(self.hold)} if self.hold else {}),
            **({"trial": self.trial.to_json()} if self.trial else {}),
            **({"failed_on": self.failed_on} if self.failed_on else {}),
            **({"image_digests": images} if images else {}),
        }

    @classmethod
    def from_json(cls, job: str, document: object) -> Allocation:
        """Parse the allocation of `job`, or raise Invalid."""
        match document:
            case {
                "job_revision": int(revision),
                "machines": dict(machines),
                "versions": dict(stored),
                "target": str() | None as target,
                "stable": str() | None as stable,
                "failure": str() | None as failure,
                **more,
            } if is_job_name(job) and isinstance(hold := more.get("hold", {}), dict):
                trial = JobVersion.from_json(job, more["trial"]) if "trial" in more else None
                parsed = [JobVersion.from_json(job, version) for version in stored.values()]
                versions = {version.digest: version for version in parsed}
                known = [None, *versions]
                if stable in known and all(item in [KEEP, *known] for item in machines.values()):
                    failed_on = str(more["failed_on"]) if "failed_on" in more else None
                    outcome = (target, stable, failure, hold, trial, failed_on)
                    images = _parse_image_digests(more.get("image_digests"))
                    return cls(revision, machines, versions, *outcome, _image_digests=images)
        raise Invalid(f"the allocation of job {job} is malformed")


def _parse_image_digests(document: object) -> dict[str, tuple[str, ...]]:
    items = document.items() if isinstance(document, dict) else ()
    return {key: tuple(map(str, digests)) for key, digests in items if isinstance(digests, list)}


def fits_in_row(allocation: Allocation) -> bool:
    """Return whether an allocation is small enough to be stored as a setting."""
    return len(pack(allocation.to_json())) + _ROW_OVERHEAD_BYTES <= limits.ROW_BYTES


def parse_order(
    job: str, value: object, revision: int, *, upgraded_revision: int, restored_revision: int
) -> Allocation | None:
    """Parse the setting with a job's allocation. Return None unless agents may act on it.

    `revision` is that of the setting. Before `upgraded_revision`, anyone who could write settings
    could have written it. Read `restored_revision` after the setting.

    Raises:
        Invalid: The allocation is malformed.
    """
    if not upgraded_revision or revision <= max(upgraded_revision, restored_revision):
        return None
    allocation = Allocation.from_json(job, value)
    return allocation if allocation.is_order(restored_revision) else None
