"""How the HTTP API of three nodes compares with etcd's JSON gateway and gRPC API.

Both clusters run at the same time, and each round measures one after the other with the same Python
threads: plain HTTP on loopback, keep-alive connections to the leader, 256-byte values and fsync.
HeroCtl requests carry a token. Clients and nodes share the cores, so only the ratios are
meaningful. Each is the median of many short rounds, because the machine's speed can change within
seconds.

The first figures use `Client` and `AsyncClient`, against whichever of etcd's two APIs is faster in
each round. The others use http.client on both sides.
"""

from __future__ import annotations

import base64
import http.client
import json
import selectors
import socket
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack
from typing import Any, Final

from benchmarks.helpers import etcd, etcd_grpc
from benchmarks.helpers.cluster import Serving, serving
from benchmarks.helpers.report import Line, percentile, show
from benchmarks.helpers.scale import scale
from benchmarks.helpers.shared_client_workloads import EtcdClients, HeroctlClients
from benchmarks.helpers.write_workloads import VALUE, Put, blocking, make_value, medians, prefixed
from heroctl_core import Client
from heroctl_core.config.model import Limits

ROUNDS: Final = scale(15, small=1)
CLIENTS: Final = {1: 100, 16: 20, 64: 8}  # Writes per client.
TRANSACTIONS: Final = 10
ROWS: Final = 100  # Rows per transaction; etcd accepts at most 128.
WATCHERS: Final = scale(1000, small=20)
CHANGES: Final = 10
# A fast machine would reach the default rate limit of a token. etcd has no such limit.
LIMITS: Final = Limits(api_requests_per_s=1_000_000)
_WORKLOADS: Final = {
    "threads": "64 threads, one Client",
    "tasks": "64 tasks, one AsyncClient",
    "submit": "Client.submit",
    "etcd_gateway_threads": "etcd: 64 threads, gateway",
    "etcd_grpc_threads": "etcd: 64 threads, gRPC",
    "etcd_grpc_tasks": "etcd: 64 tasks, gRPC",
    "lone": "one Client on the socket",
    "etcd_gateway_lone": "etcd: one client, gateway",
    "etcd_grpc_lone": "etcd: one client, gRPC",
}

LINES: Final = (
    *(
        Line(f"{key}_p50_ms", f"{text}, p50", "ms")
        if key.endswith("lone")
        else Line(f"{key}_per_s", text, "writes/s")
        for key, text in _WORKLOADS.items()
    ),
    Line("threads_ratio", "64 threads, one Client / etcd's faster API", ""),
    Line("tasks_ratio", "64 tasks, one AsyncClient / etcd's faster API", ""),
    Line("lone_ratio", "one Client on the socket, p50 / etcd's faster API", ""),
    *(
        Line(f"{key}_{party}_cpu_us", f"{text}: CPU of {party}", "µs/write")
        for key, text in _WORKLOADS.items()
        for party in ("client", "leader", "followers")
    ),
    *(
        line
        for clients in CLIENTS
        for line in (
            Line(f"clients{clients}_per_s", f"{clients} clients", "writes/s"),
            Line(f"etcd_clients{clients}_per_s", f"etcd: {clients} clients", "writes/s"),
            Line(f"clients{clients}_ratio", f"{clients} clients / etcd", "", at_least=1),
            Line(f"clients{clients}_p50_ms", f"{clients} clients, p50", "ms"),
            Line(f"etcd_clients{clients}_p50_ms", f"etcd: {clients} clients, p50", "ms"),
            Line(f"clients{clients}_p99_ms", f"{clients} clients, p99", "ms"),
            Line(f"etcd_clients{clients}_p99_ms", f"etcd: {clients} clients, p99", "ms"),
        )
    ),
    Line("rows_per_s", "transactions of 100", "rows/s"),
    Line("etcd_rows_per_s", "etcd: transactions of 100", "rows/s"),
    Line("rows_ratio", "transactions of 100 / etcd", ""),
    Line("rows_gain", "rows in transactions / etcd's single writes, 1 client", "", at_least=3),
    Line("fan_out_p50_ms", "one change at 1000 watchers, p50", "ms"),
    Line("fan_out_p99_ms", "one change at 1000 watchers, p99", "ms", at_most=100),
)


def main(as_json: bool) -> int:
    """Print the figures of both sides; medians of ROUNDS rounds."""
    notes = []
    with ExitStack() as stack:
        nodes = stack.enter_context(serving(3, limits=LIMITS))
        ours = _HeroctlWriters(nodes)
        our_clients = HeroctlClients(nodes, ours.token, stack)
        their_clients = None
        sides: dict[str, tuple[Callable[[], Put], Callable[[], Put]]] = {
            "": (ours.single, ours.transaction)
        }
        if etcd.program() is None:
            notes.append(etcd.MISSING)
        else:
            cluster = stack.enter_context(etcd.running(3))
            theirs = _EtcdWriters(cluster)
            their_clients = EtcdClients(cluster, stack)
            notes += [] if etcd_grpc.is_installed() else [etcd_grpc.MISSING]
            sides["etcd"] = (theirs.single, theirs.transaction)
        rounds = [
            _measure_clients(our_clients, their_clients) | _measure_round(sides)
            for _ in range(ROUNDS)
        ]
        figures = medians(rounds) | _measure_fan_out(ours)
    if "etcd_rows_per_s" in figures:
        for key in (*(f"clients{clients}" for clients in CLIENTS), "rows"):
            figures[f"{key}_ratio"] = statistics.median(
                item[f"{key}_per_s"] / item[f"etcd_{key}_per_s"] for item in rounds
            )
        figures["rows_gain"] = figures["rows_per_s"] / figures["etcd_clients1_per_s"]
    return show((__doc__ or "").partition("\n")[0], LINES, figures, as_json=as_json, notes=notes)


def _measure_clients(ours: HeroctlClients, theirs: EtcdClients | None) -> dict[str, float]:
    """Run one round with shared clients, and compare each with etcd's best comparable figure."""
    figures = ours.measure()
    if theirs is None:
        return figures
    found = theirs.measure()
    threads = max(rate for key, rate in found.items() if key.endswith("threads_per_s"))
    tasks = max(threads, found.get("grpc_tasks_per_s", 0))
    lone_ms = min(p50_ms for key, p50_ms in found.items() if key.endswith("lone_p50_ms"))
    return {
        **figures,
        **prefixed("etcd", found),
        "threads_ratio": figures["threads_per_s"] / threads,
        "tasks_ratio": figures["tasks_per_s"] / tasks,
        "lone_ratio": figures["lone_p50_ms"] / lone_ms,
    }


def _measure_round(
    sides: dict[str, tuple[Callable[[], Put], Callable[[], Put]]],
) -> dict[str, float]:
    """Run one round of every workload on each system."""
    figures: dict[str, float] = {}
    for side, (single, transaction) in sides.items():
        found: dict[str, float] = {}
        blocking(single, 1, 20)
        for clients, count in CLIENTS.items():
            found |= blocking(single, clients, count)
        each_s = 1 / blocking(transaction, 1, TRANSACTIONS)["clients1_per_s"]
        found["rows_per_s"] = ROWS / each_s
        figures |= prefixed(side, found) if side else found
    return figures


class _HeroctlWriters:
    """HeroCtl writers that use TCP and a token."""

    def __init__(self, nodes: Serving) -> None:
        leader = nodes.leader()
        self.address = nodes.api(leader)
        with Client(f"unix:{nodes.socket(leader)}", fail_fast=True) as client:
            self.token = token = client.request("POST", "/v1/acl/bootstrap", body={}).body["token"]
        self.headers = {"Content-Type": "application/json", "Authorization": f"Bearer {token}"}

    def single(self) -> Put:
        ask = self._connect()

        def put(name: str) -> None:
            ask("PUT", f"/v1/jobs/{name}", json.dumps({"spec": make_value()}).encode())

        return put

    def transaction(self) -> Put:
        ask = self._connect()

        def put(name: str) -> None:
            jobs = [
                {"action": "put", "kind": "job", "name": f"{name}-{i}", "spec": make_value()}
                for i in range(ROWS)
            ]
            ask("POST", "/v1/transaction", json.dumps({"operations": jobs}).encode())

        return put

    def _connect(self) -> Callable[[str, str, bytes], None]:
        connection = http.client.HTTPConnection(self.address, timeout=30)

        def ask(method: str, path: str, body: bytes) -> None:
            connection.request(method, path, body, self.headers)
            response = connection.getresponse()
            data = response.read()
            if response.status != 200:
                raise RuntimeError(f"the node returned {response.status}: {data[:200]!r}")

        return ask


class _EtcdWriters:
    """Writers that use etcd's JSON gateway."""

    def __init__(self, cluster: etcd.Etcd) -> None:
        self._cluster = cluster
        self._value = json.dumps(VALUE).encode()

    def single(self) -> Put:
        connection = etcd.Connection(self._cluster.leader)
        value = base64.b64encode(self._value).decode()

        def put(name: str) -> None:
            key = base64.b64encode(name.encode()).decode()
            connection.post("/v3/kv/put", {"key": key, "value": value})

        return put

    def transaction(self) -> Put:
        connection = etcd.Connection(self._cluster.leader)
        return lambda name: connection.put_all((f"{name}-{i}", self._value) for i in range(ROWS))


def _measure_fan_out(ours: _HeroctlWriters) -> dict[str, float]:
    """Measure the time from the start of a write until each watcher receives it."""
    put = ours.single()
    host, _, port = ours.address.rpartition(":")
    output = "".join(f"{name}: {value}\r\n" for name, value in ours.headers.items())
    request = f"GET /v1/watch?prefix=jobs/watched HTTP/1.1\r\nHost: x\r\n{output}\r\n".encode()
    with selectors.DefaultSelector() as waiting, ExitStack() as stack:
        for _ in range(WATCHERS):
            watcher = stack.enter_context(socket.create_connection((host, int(port)), timeout=30))
            watcher.sendall(request)
            while b"event: bookmark" not in watcher.recv(65536):
                pass
            waiting.register(watcher, selectors.EVENT_READ)
        taken = [seconds for _ in range(CHANGES) for seconds in _time_one_change(put, waiting)]
    return {f"fan_out_p{p}_ms": percentile(taken, p / 100) * 1000 for p in (50, 99)}


def _time_one_change(put: Put, waiting: selectors.BaseSelector) -> list[float]:
    started = time.perf_counter()
    put("watched")
    seen: dict[Any, float] = {}
    while len(seen) < WATCHERS:
        for key, _ in waiting.select(30):
            if b"event: put" in key.fileobj.recv(65536):  # type: ignore[union-attr]
                seen[key.fd] = time.perf_counter() - started
    return list(seen.values())
