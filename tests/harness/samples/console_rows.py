"""Seed an in-memory node with the locks, tasks and running jobs that the console shows."""

from __future__ import annotations

import os

from heroctl_core.orchestration.report import MachineReport, ReplicaReport
from heroctl_core.state.lock_commands import TakeLock
from heroctl_core.state.names import TASK_LOCK_PREFIX
from heroctl_core.values.jobs.spec import SPEC_KEYS
from heroctl_core.values.jobs.status import JobStatus

from ..in_memory.memory_node import MemoryNode, ServedNode

SPEC = {"run_by": "heroctl", "replicas": 2, "command": ["serve"]}


def take_lock(node: MemoryNode, name: str, holder: str) -> int:
    """Acquire a lock for two minutes, and return its fencing token."""
    return int(node.submit(TakeLock(name, os.urandom(16), holder, 120_000)).result().revision)


def seed_failed_task(served: ServedNode, name: str, error: str) -> None:
    """Define a task whose only run has failed with `error`."""
    fence = take_lock(served.node, TASK_LOCK_PREFIX + name, "batch:7")
    claim = {"cron": "30 2 29 2 *", "zone": "UTC", "runner": "batch:7", "fence": fence}
    claim["on_lost"] = "leave"
    client = served.client()
    client.request("POST", f"/v1/task-claim/{name}", body=claim)
    client.tasks.run(name)
    run = client.request("POST", f"/v1/task-claim/{name}", body=claim).body["run"]
    result = {key: run[key] for key in ("due_ms", "attempt", "fence")}
    client.request(
        "POST", f"/v1/task-end/{name}", body={**result, "state": "failed", "error": error}
    )


def seed_failed_rollout(
    node: MemoryNode, name: str, error: str, *, failed_on: str | None = None
) -> None:
    """Write a job whose rollout has failed with `error` on m-1, and drain m-2.

    With `failed_on`, the console asks that machine for the output of the failed version.
    """
    revision = node.jobs.put(name, SPEC).revision
    machines = {"m-1": "75f27eb43f5e not ready", "m-2": "75f27eb43f5e ready"}
    message = "version 5d41402abc4b failed 3 times on m-1; rollback to 75f27eb43f5e"
    status = JobStatus(
        "failed", revision, 2, 1, "5d41402abc4b", message, machines, failed_on=failed_on
    )
    node.jobs.put_status(name, status.to_json())
    for machine, last_error in (("m-1", error), ("m-2", None)):
        node.nodes.put(machine, address="10.0.0.1")
        node.nodes.heartbeat(machine)
        report = MachineReport(
            ("process",), {name: ReplicaReport(error=last_error)}, keys=SPEC_KEYS
        )
        node.nodes.put_status(machine, report.to_json())
    node.settings.put("heroctl/drains/m-2", {})
