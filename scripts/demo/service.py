"""The demo's web service: its job, and the agents that run it as processes."""

from __future__ import annotations

import os
import sys
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final, Self

from heroctl_cli.local.agents import LocalAgent
from heroctl_cli.local.cluster import LocalCluster
from heroctl_core import Client
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.yaml_text import dump
from heroctl_core.orchestration.enrollment import AGENT_PREFIX
from heroctl_core.orchestration.scheduler.machines import Machine, collect_replicas
from heroctl_core.values.jobs.status import derive_status

from .clients import connect
from .screen import print_command, shorten_path
from .traffic import Traffic

JOB: Final = "web"
MACHINES: Final = ("machine-1", "machine-2")
# The rows that the service adds to the catalog, as keys of `state.CatalogState`.
ROWS: Final = {
    ("jobs", JOB),
    *(("nodes", name) for name in MACHINES),
    *((kind, AGENT_PREFIX + name) for name in MACHINES for kind in ("policies", "tokens")),
}
_PORTS_PER_AGENT: Final = 10


class WebService:
    """A context manager that stops the traffic, the agents and their processes when it ends."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self._stack = ExitStack()
        self._agents = [LocalAgent(cluster, name, _find_port_range()) for name in MACHINES]

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()

    def enroll_machines(self) -> None:
        """Give each agent a new token, and print the equivalent commands."""
        with self._connect() as client:
            for agent in self._agents:
                token_file = shorten_path(agent.token_file)
                print_command(
                    f"heroctl agent token {agent.name} --address 127.0.0.1 > {token_file}"
                )
                agent.enroll(client)

    def start_agents(self) -> None:
        """Start the agents, and print the equivalent commands."""
        for agent in self._agents:
            options = f"--driver process --data-dir {shorten_path(agent.data_dir)}"
            print_command(f"heroctl agent --machine {agent.name} {options} &")
            self._stack.callback(agent.close)
            agent.start()

    def write_job_file(self) -> Path:
        """Write the job's document, and return its path."""
        spec: dict[str, Any] = {
            "run_by": "heroctl",
            "replicas": len(MACHINES),
            "command": [sys.executable, "-IS", str(Path(__file__).with_name("web_server.py"))],
            "env": {"DEMO_PID": str(os.getpid())},
            "ports": {"http": 8080},
            "health": {"port": "http", "path": "/"},
            "update": {"min_healthy_s": 0},
        }
        path = self._cluster.directory / f"{JOB}.yaml"
        path.write_text(dump({"kind": "job", "name": JOB, "spec": spec}), encoding="utf-8")
        return path

    def start_traffic(self) -> Traffic:
        """Start sending requests to all replicas."""
        return self._stack.enter_context(Traffic(self.wait_for_reports()))

    def wait_for_reports(self) -> dict[str, int]:
        """Wait until each agent has reported a replica since the last restore; return the ports."""
        with self._connect() as client:

            def read_ports() -> dict[str, int] | None:
                nodes = client.nodes.list()
                restored = client.restored_revision()
                machines = {node.name: Machine.from_node(node, restored) for node in nodes}
                replicas = collect_replicas(JOB, machines)
                ports = {
                    machine: endpoint.host_port
                    for machine, replica in sorted(replicas.items())
                    for endpoint in replica.endpoints
                }
                return ports if len(ports) == len(MACHINES) else None

            return self._cluster.wait(read_ports, f"all agents report job {JOB}")

    def is_held(self) -> bool:
        """Return whether the job came out of a backup and has not been released."""
        with self._connect() as client:
            return derive_status(client.jobs.get(JOB), client.restored_revision()).state == "held"

    def _connect(self) -> Client:
        return connect(self._cluster.nodes["node-1"])


def _find_port_range() -> range:
    ports = find_free_ports(_PORTS_PER_AGENT)
    return range(min(ports), max(ports) + 1)
