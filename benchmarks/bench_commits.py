"""How many 256-byte writes per second three nodes commit, with fsync.

Writes use either ControlPlane in the leader's process, without a network hop, or keep-alive HTTP
connections to the leader's Unix socket. The `etcd` benchmark compares them with etcd.
"""

from __future__ import annotations

import http.client
import json
import socket
import time
from pathlib import Path
from typing import Final

from benchmarks.cluster import run_on_leader
from benchmarks.load import Put, blocking, make_value, medians, pipelined, prefixed
from benchmarks.report import Line, show
from heroctl_core.client import local_socket
from heroctl_core.control_plane import ControlPlane

ROUNDS: Final = 5
PIPELINED: Final = 30_000

LINES: Final = (
    Line("pipelined_per_s", "pipelined, 2000 in flight", "commits/s", at_least=20_000),
    Line("cpu_us", "pipelined: CPU of the leader's process", "us/commit"),
    Line("clients64_per_s", "64 blocking threads", "commits/s", at_least=10_000),
    Line("clients64_p99_ms", "64 blocking threads, p99", "ms", at_most=15),
    Line("clients1_per_s", "1 blocking writer", "commits/s"),
    Line("clients1_p50_ms", "1 blocking writer, p50", "ms", at_most=0.9),
    Line("clients1_p99_ms", "1 blocking writer, p99", "ms"),
    Line("http_clients64_per_s", "HTTP, 64 threads", "commits/s"),
    Line("http_clients64_p99_ms", "HTTP, 64 threads, p99", "ms"),
    Line("http_clients1_per_s", "HTTP, 1 writer", "commits/s"),
    Line("http_clients1_p50_ms", "HTTP, 1 writer, p50", "ms"),
    Line("http_clients1_p99_ms", "HTTP, 1 writer, p99", "ms"),
)


def main(as_json: bool) -> int:
    """Print the figures; medians of ROUNDS rounds."""
    figures = run_on_leader(_measure_embedded, outside=measure_http)
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json)


def _measure_embedded(plane: ControlPlane) -> dict[str, float]:
    """Measure writes from within the leader's process."""

    def connect() -> Put:
        return lambda name: plane.jobs.put(name, make_value())

    blocking(connect, 1, 300)
    rounds = []
    for _ in range(ROUNDS):
        figures = blocking(connect, 1, 1000) | blocking(connect, 64, 150)
        cpu_s = time.process_time()
        figures["pipelined_per_s"] = pipelined(plane, PIPELINED)
        figures["cpu_us"] = (time.process_time() - cpu_s) / PIPELINED * 1e6
        rounds.append(figures)
    return medians(rounds)


def measure_http(path: Path) -> dict[str, float]:
    """Measure HTTP writes from this process to the Unix socket at `path`."""

    def connect() -> Put:
        return connect_http(path)

    blocking(connect, 1, 100)
    rounds = [blocking(connect, 1, 500) | blocking(connect, 64, 50) for _ in range(ROUNDS)]
    return prefixed("http", medians(rounds))


def connect_http(path: Path) -> Put:
    """Return a write function with its own keep-alive connection to a node's socket."""
    connection = _OverSocket(path)

    def put(name: str) -> None:
        body = json.dumps({"spec": make_value()}).encode()
        headers = {"Content-Type": "application/json"}
        connection.request("PUT", f"/v1/jobs/{name}", body, headers)
        response = connection.getresponse()
        data = response.read()
        if response.status != 200:
            raise RuntimeError(f"the node returned {response.status}: {data[:200]!r}")

    return put


class _OverSocket(http.client.HTTPConnection):
    """A keep-alive HTTP connection over a node's unix socket."""

    def __init__(self, path: Path) -> None:
        super().__init__("localhost", timeout=30)
        self._path = path

    def connect(self) -> None:
        self.sock: socket.socket = local_socket.connect(self._path, 5.0)
