"""The reads, writes and lock handoffs of `bench_etcd`, for HeroCtl and for each of etcd's APIs.

Each `prepare_*` function starts new clusters, which end with `stack`, and returns the measurements.
"""

from __future__ import annotations

import json
import statistics
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Final

from benchmarks.helpers import etcd, etcd_grpc, lock_workloads
from benchmarks.helpers.cluster import measure_cpu, serving
from benchmarks.helpers.scale import scale
from benchmarks.helpers.write_workloads import VALUE, Put, blocking, make_value
from heroctl_core import Client
from heroctl_core.config.model import Limits
from tests.harness.polling import wait

# A fast machine would reach the default rate limit of a token. etcd has no such limit.
LIMITS: Final = Limits(api_requests_per_s=1_000_000)
ETCD_VALUE: Final = json.dumps(VALUE).encode()
_READERS: Final = 16
_ISOLATED_WRITES: Final = scale(15, small=3)
_ISOLATION_S: Final = 0.02

Measurement = Callable[[], dict[str, float]]  # Runs one round. Its main figure has the key "value".
Measurements = tuple[Measurement, list[Measurement]]  # HeroCtl's, and one for each API of etcd.
Connect = Callable[[], Put]
Processes = tuple[Mapping[str, int], str]  # The process id of each node, and the leader's name.


class Clusters:
    """A HeroCtl cluster with a token that may do everything, and etcd if it is installed.

    `address` and `etcd_address` are those of the leaders, or with `via_follower` of followers.
    """

    def __init__(
        self, stack: ExitStack, *, via_follower: bool = False, with_etcd: bool = True
    ) -> None:
        self._stack = stack
        nodes = stack.enter_context(serving(3, limits=LIMITS))
        leader = nodes.leader()
        self.follower = next(nodes.api(name) for name in nodes.names if name != leader)
        self.address = self.follower if via_follower else nodes.api(leader)
        with Client(f"unix:{nodes.socket(leader)}", fail_fast=True) as client:
            self.token: str = client.request("POST", "/v1/acl/bootstrap", body={}).body["token"]
        self.our_processes: Processes = nodes.process_ids(), leader
        self.etcd_address = ""
        self.has_grpc = False
        if with_etcd and etcd.program():
            cluster = stack.enter_context(etcd.running(3))
            self.etcd_follower = next(iter(cluster.followers().values()))
            self.etcd_address = self.etcd_follower if via_follower else cluster.leader
            self.has_grpc = etcd_grpc.is_installed()
            self.etcd_processes: Processes = cluster.process_ids(), cluster.leader_name()

    def open_client(self, address: str = "") -> Client:
        """Return a new client of one HeroCtl node."""
        return self._stack.enter_context(Client(address or self.address, token=self.token))

    def open_grpc_call(self, *methods: str) -> list[Callable[[bytes], bytes]]:
        """Open a new connection to etcd, and return a function for each method."""
        channel = self._stack.enter_context(etcd_grpc.open_channel(self.etcd_address))
        return [channel.unary_unary(method) for method in methods]

    def list_etcd_writers(self) -> list[Connect]:
        """Return a gateway connection for each thread, and one gRPC channel for all threads."""
        apis: list[Connect] = [partial(etcd.connect_gateway, self.etcd_address)]
        if self.has_grpc:
            (put,) = self.open_grpc_call(etcd_grpc.PUT_METHOD)
            apis.append(lambda: lambda name: put(etcd_grpc.encode_put(name, ETCD_VALUE)))
        return apis if self.etcd_address else []

    def plan(self, ours: Connect, theirs: list[Connect], threads: int, count: int) -> Measurements:
        """Plan `count` calls in each thread. The figure is the rate, or one thread's median."""
        count = scale(count, small=5)
        key = "clients1_p50_ms" if threads == 1 else f"clients{threads}_per_s"

        def measure(connect: Connect, processes: Processes) -> dict[str, float]:
            with measure_cpu(*processes, threads * count) as cpu:
                value = blocking(connect, threads, count)[key]
            return {"value": value, **cpu}

        for connect in (ours, *theirs):
            blocking(connect, threads, 5)  # Open the shared connections.
        return partial(measure, ours, self.our_processes), [
            partial(measure, connect, self.etcd_processes) for connect in theirs
        ]


def prepare_reads(stack: ExitStack) -> Measurements:
    """Prepare linearizable reads from 16 threads that share one client."""
    return _prepare_reads(Clusters(stack), _READERS, 100, is_stale=False)


def prepare_read(stack: ExitStack) -> Measurements:
    """Prepare linearizable reads from one thread."""
    return _prepare_reads(Clusters(stack), 1, 300, is_stale=False)


def prepare_stale_reads(stack: ExitStack) -> Measurements:
    """Prepare stale reads, which etcd calls serializable, from one thread."""
    return _prepare_reads(Clusters(stack), 1, 400, is_stale=True)


def _prepare_reads(clusters: Clusters, threads: int, count: int, *, is_stale: bool) -> Measurements:
    jobs = clusters.open_client().jobs
    theirs = list[Connect]()
    blocking(lambda: lambda name: jobs.put(name, make_value()), threads, 20)
    if address := clusters.etcd_address:
        blocking(partial(etcd.connect_gateway, address), threads, 20)
        theirs.append(lambda: partial(etcd.Connection(address).get, is_stale=is_stale))
    if clusters.has_grpc:
        (read,) = clusters.open_grpc_call(etcd_grpc.RANGE_METHOD)
        assert ETCD_VALUE in read(etcd_grpc.encode_range("job-0", is_stale=is_stale))
        theirs.append(lambda: lambda name: read(etcd_grpc.encode_range(name, is_stale=is_stale)))
    get = partial(jobs.get, consistency="stale" if is_stale else "linearizable")
    return clusters.plan(lambda: get, theirs, threads, count)


def prepare_write(stack: ExitStack) -> Measurements:
    """Prepare writes from one thread."""
    return _prepare_writes(Clusters(stack), 1, 200)


def prepare_follower_write(stack: ExitStack) -> Measurements:
    """Prepare writes from one thread through a follower."""
    return _prepare_writes(Clusters(stack, via_follower=True), 1, 150)


def prepare_managed_job(stack: ExitStack) -> Measurements:
    """Prepare writes to a cluster whose scheduler runs. One without it takes etcd's place."""
    managed, plain = (Clusters(stack, with_etcd=False) for _ in range(2))
    jobs = managed.open_client().jobs
    jobs.put("managed", {"run_by": "heroctl", "command": ["true"], "replicas": 0})
    wait(lambda: jobs.get("managed").status)
    return _prepare_writes(managed, 1, 50)[0], [_prepare_writes(plain, 1, 50)[0]]


def prepare_visibility(stack: ExitStack) -> Measurements:
    """Prepare isolated writes to the leader, timed until a watch on a follower has them."""
    clusters = Clusters(stack)
    streams = list[Iterator[object]]()
    jobs = clusters.open_client().jobs
    watch = stack.enter_context(clusters.open_client(clusters.follower).watch("jobs/key"))
    ours = partial(_time_visibility, lambda name: jobs.put(name, make_value()), "key", iter(watch))
    if clusters.etcd_address:
        streams.append(etcd.Connection(clusters.etcd_follower).watch("key-0"))
    if clusters.has_grpc:
        channel = stack.enter_context(etcd_grpc.open_channel(clusters.etcd_follower))
        streams.append(
            channel.unary_stream(etcd_grpc.WATCH_METHOD)(etcd_grpc.encode_watch("key-1"))
        )
        next(streams[-1])  # The watch was created.
    return ours, [
        partial(_time_visibility, connect(), f"key-{number}", streams[number])
        for number, connect in enumerate(clusters.list_etcd_writers())
    ]


def _time_visibility(put: Put, key: str, changes: Iterator[object]) -> dict[str, float]:
    durations_s = []
    for _ in range(_ISOLATED_WRITES):
        time.sleep(_ISOLATION_S)
        started_s = time.perf_counter()
        put(key)
        next(changes)
        durations_s.append(time.perf_counter() - started_s)
    return {"value": 1000 * statistics.median(durations_s)}


def prepare_writes(stack: ExitStack) -> Measurements:
    """Prepare writes from 64 threads that share one client."""
    return _prepare_writes(Clusters(stack), 64, 30)


def _prepare_writes(clusters: Clusters, threads: int, count: int) -> Measurements:
    jobs = clusters.open_client().jobs
    theirs = clusters.list_etcd_writers()
    return clusters.plan(lambda: lambda name: jobs.put(name, make_value()), theirs, threads, count)


def prepare_handoff(stack: ExitStack) -> Measurements:
    """Prepare handoffs of one lock among 200 waiters, each with its own client."""
    clusters = Clusters(stack)

    def connect_grpc() -> lock_workloads.Acquire:
        lock, unlock = clusters.open_grpc_call(etcd_grpc.LOCK_METHOD, etcd_grpc.UNLOCK_METHOD)
        lease = etcd.Connection(clusters.etcd_address).grant_lease()

        @contextmanager
        def acquire(name: str) -> Iterator[None]:
            lock(etcd_grpc.encode_lock(name, lease))
            yield
            unlock(etcd_grpc.encode_unlock(name, lease))

        return acquire

    def plan(connect: Callable[[], lock_workloads.Acquire], processes: Processes) -> Measurement:
        contenders = [connect() for _ in range(lock_workloads.WAITERS + 1)]
        cpu = partial(measure_cpu, *processes, lock_workloads.WAITERS)
        return partial(lock_workloads.measure_handoff, contenders, cpu)

    theirs = [partial(lock_workloads.connect_gateway, clusters.etcd_address)] * bool(etcd.program())
    ours = plan(lambda: partial(clusters.open_client().lock, wait_s=60), clusters.our_processes)
    apis = [*theirs, connect_grpc] if clusters.has_grpc else theirs
    return ours, [plan(connect, clusters.etcd_processes) for connect in apis]
