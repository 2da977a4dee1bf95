"""Write the rows that the ingress writer reads."""

from __future__ import annotations

from collections.abc import Mapping

from heroctl_core import ControlPlane
from heroctl_core.orchestration.report import Endpoint, MachineReport, ReplicaReport
from heroctl_core.values.jobs.allocation import ALLOCATIONS_PREFIX, Allocation, JobVersion
from heroctl_core.values.jobs.spec import SPEC_KEYS, parse_job_spec

JOB_PORT = 8080
VERSION = JobVersion(parse_job_spec("job", {"image": "web"}), {})


def put_route(
    cp: ControlPlane, name: str, job: str, host: str, path: str = "/", *, tls: bool = False
) -> None:
    """Write a route, and its job if that is missing."""
    if cp.jobs.get(job, default=None) is None:
        cp.jobs.put(job, {})
    cp.ingress.put(name, host=host, path=path, job=job, port=JOB_PORT, tls=tls)


def put_report(cp: ControlPlane, machine: str, address: str, **host_ports: int) -> None:
    """Register a machine if it is missing, place jobs on it, and report the port of each."""
    for job in host_ports:
        row = cp.settings.get(ALLOCATIONS_PREFIX + job, default=None)
        placed = row.value["machines"] if row else {}
        put_allocation(cp, job, dict.fromkeys([*placed, machine], VERSION.digest))
    put_claim(cp, machine, address, **host_ports)


def put_allocation(cp: ControlPlane, job: str, machines: Mapping[str, str | None]) -> None:
    """Write an allocation as the scheduler would."""
    cp.members.confirm_upgrade()
    allocation = Allocation(cp.revision + 1, machines, {VERSION.digest: VERSION}, VERSION.digest)
    cp.settings.put(ALLOCATIONS_PREFIX + job, allocation.to_json())


def put_claim(cp: ControlPlane, machine: str, address: str, **host_ports: int) -> None:
    """Register a machine if it is missing, and report jobs that need not be placed on it."""
    if cp.nodes.get(machine, default=None) is None:
        cp.nodes.put(machine, address=address)
    jobs = {
        job: ReplicaReport(is_ready=True, endpoints=(Endpoint(JOB_PORT, port),))
        for job, port in host_ports.items()
    }
    cp.nodes.put_status(machine, MachineReport(("process",), jobs, keys=SPEC_KEYS).to_json())
