"""Write the rows that the ingress writer reads."""

from __future__ import annotations

from heroctl_core import ControlPlane
from heroctl_core.orchestration.report import Endpoint, MachineReport, ReplicaReport

JOB_PORT = 8080


def put_route(
    cp: ControlPlane, name: str, job: str, host: str, path: str = "/", *, tls: bool = False
) -> None:
    """Write a route, and its job if that is missing."""
    if cp.jobs.get(job, default=None) is None:
        cp.jobs.put(job, {})
    cp.ingress.put(name, host=host, path=path, job=job, port=JOB_PORT, tls=tls)


def put_report(cp: ControlPlane, machine: str, address: str, **host_ports: int) -> None:
    """Register a machine if it is missing, and report the port of each of its jobs."""
    if cp.nodes.get(machine, default=None) is None:
        cp.nodes.put(machine, address=address)
    jobs = {
        job: ReplicaReport(is_ready=True, endpoints=(Endpoint(JOB_PORT, port),))
        for job, port in host_ports.items()
    }
    cp.nodes.put_status(machine, MachineReport(("process",), jobs).to_json())
