"""Compare the catalog with what runs after a restore, for `job resume` and `job adopt`."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ..errors import Conflict, Invalid, NotFound
from ..values.allocation import RUNNING_PREFIX, JobVersion, SecretStamp
from ..values.job_spec import parse_job_spec
from .machines import Machine, collect_replicas

if TYPE_CHECKING:
    from heroctl_core import Client, ControlPlane, Job


@dataclass(frozen=True, slots=True)
class Inventory:
    """What the agents have reported since the last restore."""

    cp: Client | ControlPlane
    restored_revision: int
    machines: Mapping[str, Machine]

    @classmethod
    def read(cls, cp: Client | ControlPlane) -> Inventory:
        """Read the reports of all machines. Read the job rows first."""
        nodes, restored = cp.nodes.list(), cp.restored_revision()
        return cls(cp, restored, {node.name: Machine.from_node(node, restored) for node in nodes})

    def list_running_jobs(self) -> set[str]:
        """Return the names of all jobs that run on some machine."""
        reports = [machine.report for machine in self.machines.values() if machine.report]
        return {name for report in reports for name, each in report.jobs.items() if each.version}

    def find_digests(self, job: str) -> dict[str, str]:
        """Return the version of `job` on each machine that runs it."""
        replicas = collect_replicas(job, self.machines)
        return {name: each.version for name, each in sorted(replicas.items()) if each.version}

    def find_difference(self, job: Job) -> str | None:
        """Return how what runs differs from `job`, or None if resuming it would change nothing."""
        running = self.find_digests(job.name)
        try:
            spec = parse_job_spec(job.name, job.spec)
            stamps = {name: self._read_stamp(name) for name in spec.secret_names}
        except (Invalid, NotFound) as error:
            return error.message
        if set(running.values()) - {JobVersion(spec, stamps).digest}:
            return "another version runs, or it has a newer secret"
        if len(running) != spec.replicas or not set(spec.machines) <= set(running):
            return f"it runs on {', '.join(running)}" if running else "no machine reports it"
        return None

    def _read_stamp(self, name: str) -> SecretStamp:
        """Read a secret's stamp from a listing, which needs no permission to read its value."""
        for secret in self.cp.secrets.list(name, limit=1):
            if secret.name == name:
                return SecretStamp(secret.version, secret.modified_ms)
        raise NotFound(f"secret {name} does not exist")

    def build_running_spec(self, job: str) -> dict[str, Any]:
        """Return the spec that describes what runs of `job`, and where.

        Raises:
            NotFound: No machine reports the job.
            Conflict: Several versions run, or the job is not held.
        """
        running = self.find_digests(job)
        if not running:
            raise NotFound(f"no machine has reported job {job} since the restore")
        if len(set(running.values())) > 1:
            versions = ", ".join(f"{digest} on {name}" for name, digest in running.items())
            hint = "put the spec that you want; the job is then rolled out to it"
            raise Conflict(f"several versions of job {job} run: {versions}", hint=hint)
        replicas = collect_replicas(job, self.machines)
        for machine in running:
            row = self.cp.settings.get(f"{RUNNING_PREFIX}{machine}/{job}", default=None)
            if version := replicas[machine].verify_version(job, row and row.value):
                document = dict(version.spec.document)
                if version.spec.machines and set(version.spec.machines) != set(running):
                    document["machines"] = list(running)
                elif version.spec.replicas != len(running):
                    document["replicas"] = len(running)
                return document
        raise Conflict(f"job {job} is not held: no agent offers a spec to adopt")
