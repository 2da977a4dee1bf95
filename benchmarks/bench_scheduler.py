"""How long the scheduler takes to place and to update 1,000 jobs on 50 machines.

Three `heroctl server` processes run the scheduler. The machines are simulated in this process: one
watch reads the allocations, and each machine reports its replicas as ready through the API. The
time runs from the first put until the status of every job is stable.
"""

from __future__ import annotations

import threading
import time
from contextlib import ExitStack
from typing import Final

from benchmarks.helpers.cluster import serving
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from heroctl_core import Client, Context, Job
from heroctl_core.orchestration.report import MachineReport, ReplicaReport
from heroctl_core.values.jobs.allocation import ALLOCATIONS_PREFIX, Allocation
from heroctl_core.values.jobs.status import derive_status

MACHINES: Final = [f"machine-{number}" for number in range(scale(50, small=5))]
JOBS: Final = [f"job-{number}" for number in range(scale(1000, small=10))]
REPLICAS: Final = 2
HEARTBEAT_S: Final = 10.0
TIMEOUT_S: Final = 300.0

LINES: Final = (
    Line("place_s", f"1,000 new jobs with {REPLICAS} replicas are stable after", "s", at_most=30),
    Line("update_s", "a rollout of all of them takes", "s"),
    Line("spread", "replicas on the fullest minus the emptiest machine", ""),
)


class SimulatedMachines:
    """Agents whose replicas are ready as soon as they are ordered."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._lock = threading.Lock()
        self._heartbeats_s = dict.fromkeys(MACHINES, -HEARTBEAT_S)
        self.replicas: dict[str, dict[str, ReplicaReport]] = {name: {} for name in MACHINES}
        for name in MACHINES:
            client.nodes.put(name, address="127.0.0.1")
            self.report(name)

    def take_order(self, job: str, revision: int, allocation: Allocation) -> list[str]:
        """Record an allocation, and return the machines that must report."""
        with self._lock:
            for name, digest in allocation.machines.items():
                self.replicas[name][job] = ReplicaReport(revision, digest, is_ready=True)
        return list(allocation.machines)

    def report(self, name: str, _: Context | None = None) -> float:
        """Write a machine's report, and send its heartbeat if that is due."""
        with self._lock:
            status = MachineReport(("container",), self.replicas[name]).to_json()
        self._client.nodes.put_status(name, status)
        if time.monotonic() - self._heartbeats_s[name] >= HEARTBEAT_S / 2:
            self._heartbeats_s[name] = time.monotonic()
            self._client.nodes.heartbeat(name)
        return HEARTBEAT_S


def main(as_json: bool) -> int:
    """Print the figures."""
    with serving(3) as nodes, ExitStack() as stack:
        client = stack.enter_context(Client([f"unix:{nodes.socket(n)}" for n in nodes.names]))
        machines = SimulatedMachines(client)

        def take_order(name: str, revision: int, value: object) -> list[str]:
            job = name.removeprefix(ALLOCATIONS_PREFIX)
            return machines.take_order(job, revision, Allocation.from_json(job, value))

        watch = {
            f"settings/{ALLOCATIONS_PREFIX}": lambda c: take_order(
                c.name, c.revision, c.value.value
            )
        }
        client.control("machines", machines.report, keys=lambda: MACHINES, watch=watch, workers=4)
        figures = {"place_s": _deploy(client, "web:1"), "update_s": _deploy(client, "web:2")}
        load = [len(jobs) for jobs in machines.replicas.values()]
        figures["spread"] = max(load) - min(load)
    return show(__doc__.partition("\n")[0], LINES, figures, as_json=as_json)


def _deploy(client: Client, image: str) -> float:
    """Put all jobs with `image`, and return the seconds until all are stable."""
    spec = {"run_by": "heroctl", "image": image, "replicas": REPLICAS, "ports": {"http": 80}}
    started_s = time.monotonic()
    for start in range(0, len(JOBS), 250):
        client.transaction(
            [client.jobs.put_command(job, spec) for job in JOBS[start : start + 250]]
        )
    while pending := [job for job in client.jobs.list() if not _is_stable(job)]:
        # Listing all jobs takes CPU time from the scheduler, so poll only the one put last.
        last = max((job.name for job in pending), key=JOBS.index)
        while not _is_stable(client.jobs.get(last)):
            if time.monotonic() - started_s > TIMEOUT_S:
                raise TimeoutError(f"the jobs are not stable after {TIMEOUT_S:g} s")
            time.sleep(0.5)
    return time.monotonic() - started_s


def _is_stable(job: Job) -> bool:
    return derive_status(job, 0).state == "stable"
