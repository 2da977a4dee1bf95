"""Workloads in which many threads or tasks share one client, for HeroCtl and etcd."""

from __future__ import annotations

import asyncio
import json
import time
from collections.abc import Awaitable, Callable, Mapping
from contextlib import ExitStack
from typing import Final

from benchmarks.helpers import etcd, etcd_grpc
from benchmarks.helpers.cluster import Serving, measure_cpu
from benchmarks.helpers.scale import scale
from benchmarks.helpers.write_workloads import VALUE, blocking, make_value, prefixed
from heroctl_core import AsyncClient, Client

WRITERS: Final = 64
WRITES_EACH: Final = scale(30, small=3)
LONE_WRITES: Final = scale(200, small=10)
SUBMITTED: Final = scale(4000, small=100)
_ETCD_VALUE: Final = json.dumps(VALUE).encode()

Figures = dict[str, float]


class HeroctlClients:
    """Clients of the leader: over TCP with a token, and on its unix socket."""

    def __init__(self, nodes: Serving, token: str, stack: ExitStack) -> None:
        leader = nodes.leader()
        self._address = nodes.api(leader)
        self._token = token
        self._shared = stack.enter_context(Client(self._address, token=token))
        self._local = stack.enter_context(Client(f"unix:{nodes.socket(leader)}"))
        self._leader = leader
        self._process_ids = nodes.process_ids()

    def measure(self) -> Figures:
        """Run each workload once."""
        shared = self._shared.jobs
        local = self._local.jobs
        workloads: dict[str, tuple[int, Callable[[], Figures]]] = {
            "threads": _plan_threads(lambda: lambda name: shared.put(name, make_value())),
            "tasks": (WRITERS * WRITES_EACH, lambda: asyncio.run(self._run_tasks())),
            "submit": (SUBMITTED, self._submit),
            "lone": _plan_lone(lambda: lambda name: local.put(name, make_value())),
        }
        return _run_workloads(workloads, self._process_ids, self._leader)

    async def _run_tasks(self) -> Figures:
        async with AsyncClient(self._address, token=self._token) as client:
            return await _run_tasks(lambda name: client.jobs.put(name, make_value()))

    def _submit(self) -> Figures:
        client = self._shared
        started = time.perf_counter()
        build = client.jobs.put_command
        commands = (build(f"job-{n % 1280}", make_value()) for n in range(SUBMITTED))
        for future in list(map(client.submit, commands)):
            future.result()
        return {"per_s": SUBMITTED / (time.perf_counter() - started)}


class EtcdClients:
    """Clients of etcd's leader: a gateway connection for each thread, or one gRPC channel."""

    def __init__(self, cluster: etcd.Etcd, stack: ExitStack) -> None:
        self._cluster = cluster
        self._put = None
        if etcd_grpc.is_installed():
            channel = stack.enter_context(etcd_grpc.open_channel(cluster.leader))
            self._put = channel.unary_unary(etcd_grpc.PUT_METHOD)

    def measure(self) -> Figures:
        """Run each workload once."""
        cluster = self._cluster
        put = self._put
        workloads = {
            "gateway_threads": _plan_threads(lambda: etcd.connect_gateway(cluster.leader)),
            "gateway_lone": _plan_lone(lambda: etcd.connect_gateway(cluster.leader)),
        }
        if put is not None:

            def write(name: str) -> object:
                return put(etcd_grpc.encode_put(name, _ETCD_VALUE))

            workloads["grpc_threads"] = _plan_threads(lambda: write)
            workloads["grpc_lone"] = _plan_lone(lambda: write)
            workloads["grpc_tasks"] = WRITERS * WRITES_EACH, lambda: asyncio.run(self._run_tasks())
        return _run_workloads(workloads, cluster.process_ids(), cluster.leader_name())

    async def _run_tasks(self) -> Figures:
        async with etcd_grpc.open_channel(self._cluster.leader, is_async=True) as channel:
            put = channel.unary_unary(etcd_grpc.PUT_METHOD)
            return await _run_tasks(lambda name: put(etcd_grpc.encode_put(name, _ETCD_VALUE)))


def _plan_threads(
    connect: Callable[[], Callable[[str], object]],
) -> tuple[int, Callable[[], Figures]]:
    key = f"clients{WRITERS}_per_s"
    return WRITERS * WRITES_EACH, lambda: {"per_s": blocking(connect, WRITERS, WRITES_EACH)[key]}


def _plan_lone(connect: Callable[[], Callable[[str], object]]) -> tuple[int, Callable[[], Figures]]:
    return LONE_WRITES, lambda: {"p50_ms": blocking(connect, 1, LONE_WRITES)["clients1_p50_ms"]}


async def _run_tasks(put: Callable[[str], Awaitable[object]]) -> Figures:
    async def write(number: int) -> None:
        for i in range(WRITES_EACH):
            await put(f"job-{20 * number + i % 20}")

    await put("job-0")  # Connect first.
    started = time.perf_counter()
    await asyncio.gather(*map(write, range(WRITERS)))
    return {"per_s": WRITERS * WRITES_EACH / (time.perf_counter() - started)}


def _run_workloads(
    workloads: Mapping[str, tuple[int, Callable[[], Figures]]],
    process_ids: Mapping[str, int],
    leader: str,
) -> Figures:
    """Return the figures of each workload, which is given with its number of writes."""
    figures: Figures = {}
    for name, (count, run) in workloads.items():
        with measure_cpu(process_ids, leader, count) as cpu:
            figures |= prefixed(name, run())
        figures |= prefixed(name, cpu)
    return figures
