"""How quickly an agent starts a job, and how much CPU and memory it uses when idle.

Three `heroctl server` processes and one `heroctl agent` with the process driver communicate over
TLS. The time runs from the put of a new job until its command connects to this process. The agent
is measured without jobs, and again with some healthy web services.
"""

from __future__ import annotations

import socket
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Final

from benchmarks.helpers.process_memory import resident_mb
from benchmarks.helpers.report import Line, show
from benchmarks.helpers.scale import scale
from heroctl_cli.local.agents import LocalAgent
from heroctl_cli.local.cluster import LocalCluster
from heroctl_core import Client
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.values.jobs.status import derive_status

MACHINE: Final = "machine-1"
JOBS: Final = [f"web-{number}" for number in range(5)]
IDLE_S: Final = scale(20.0, small=0.5)
TIMEOUT_S: Final = 120.0

# The service announces its start with a connection, and then responds to health checks.
_SERVICE: Final = """
import os, socket
socket.create_connection(("127.0.0.1", int(os.environ["ANNOUNCE_PORT"]))).close()
server = socket.create_server((os.environ["BIND_ADDRESS"], int(os.environ["PORT_HTTP"])))
while True:
    with server.accept()[0] as connection:
        connection.recv(4096)
        connection.sendall(b"HTTP/1.0 200 OK\\r\\n\\r\\n")
"""

LINES: Final = (
    Line("start_s", "from a put to the running process", "s", at_most=0.5),
    Line("first_start_s", "the same for the cluster's first job", "s", at_most=0.5),
    Line("empty_cpu", "CPU of the idle agent without jobs", "%", at_most=1),
    Line("empty_wakeups", "  its wake-ups", "/s"),
    Line("jobs_cpu", f"CPU with {len(JOBS)} jobs and their HTTP checks", "%", at_most=1),
    Line("jobs_wakeups", "  its wake-ups", "/s"),
    Line("memory_mb", "  its resident memory", "MB", at_most=50),
)


def main(as_json: bool) -> int:
    """Print the figures."""
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="heroctl-bench-"))
        cluster = stack.enter_context(LocalCluster(Path(directory), tls=True))
        cluster.start()
        cluster.wait_for_all_voters()
        client = stack.enter_context(cluster.nodes["node-1"].client())
        ports = find_free_ports(len(JOBS))
        agent = LocalAgent(cluster, MACHINE, range(min(ports), max(ports) + 1))
        agent.enroll(client)
        stack.callback(agent.close)
        agent.start()
        assert agent.process is not None
        _wait(lambda: client.nodes.get(MACHINE).state == "ready")

        figures: dict[str, float] = {}
        figures["empty_cpu"], figures["empty_wakeups"] = _measure_idle(agent.process.pid)
        first_s, *later_s = [_time_start(client, job) for job in JOBS]
        figures |= {"first_start_s": first_s, "start_s": statistics.median(later_s)}
        figures["jobs_cpu"], figures["jobs_wakeups"] = _measure_idle(agent.process.pid)
        figures["memory_mb"] = resident_mb(agent.process.pid)
    return show(__doc__.partition("\n")[0], LINES, figures, as_json=as_json)


def _time_start(client: Client, job: str) -> float:
    """Put a job, and return the seconds until its process ran. Wait until the job is stable."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(TIMEOUT_S)
        spec = {
            "run_by": "heroctl",
            "replicas": 1,
            "command": [sys.executable, "-ISc", _SERVICE],
            "env": {"ANNOUNCE_PORT": str(listener.getsockname()[1])},
            "ports": {"http": 8080},
            "health": {"port": "http", "path": "/"},
            "update": {"min_healthy_s": 0},
        }
        started_s = time.monotonic()
        client.jobs.put(job, spec)
        listener.accept()[0].close()
        elapsed_s = time.monotonic() - started_s
    _wait(lambda: derive_status(client.jobs.get(job), 0).state == "stable")
    return elapsed_s


def _measure_idle(pid: int) -> tuple[float, float]:
    """Return a process's CPU use as a percentage of one core, and its wake-ups per second."""
    time.sleep(1.0)  # Keep the end of the previous step out of the measurement.
    started_s = time.monotonic()
    (cpu_s, wakeups) = _read_usage(pid)
    time.sleep(IDLE_S)
    elapsed_s = time.monotonic() - started_s
    (later_cpu_s, later_wakeups) = _read_usage(pid)
    return 100 * (later_cpu_s - cpu_s) / elapsed_s, (later_wakeups - wakeups) / elapsed_s


def _read_usage(pid: int) -> tuple[float, int]:
    """Return the CPU seconds of a process's threads, and how often they have been scheduled."""
    threads = [path.read_text().split() for path in Path(f"/proc/{pid}/task").glob("*/schedstat")]
    return sum(int(row[0]) for row in threads) / 1e9, sum(int(row[2]) for row in threads)


def _wait(condition: Callable[[], bool]) -> None:
    deadline_s = time.monotonic() + TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline_s:
            raise TimeoutError(f"the agent has not reported within {TIMEOUT_S:g} s")
        time.sleep(0.1)
