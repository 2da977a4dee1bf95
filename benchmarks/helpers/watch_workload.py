"""The CPU that three nodes spend on one change that 1,000 watchers receive.

Each watcher has its own connection to the leader. etcd's watchers use gRPC, because its gateway is
a proxy for the same streams and only adds work. The next change is written when all watchers have
received the previous one.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from typing import Final

from benchmarks.helpers import etcd, etcd_grpc
from benchmarks.helpers.client_workloads import Clusters, Measurement, Measurements, Processes
from benchmarks.helpers.cluster import measure_cpu
from benchmarks.helpers.scale import scale
from benchmarks.helpers.write_workloads import Put, make_value

WATCHERS: Final = scale(1000, small=20)
CHANGES: Final = 10
_KEY: Final = "watched"

Receive = Callable[[], Awaitable[object]]  # Waits for a watcher's next change.
OpenWatch = Callable[[Clusters, AsyncExitStack], Awaitable[Receive]]


def prepare_watchers(stack: ExitStack) -> Measurements:
    """Start new clusters, which end with `stack`, and connect the watchers."""
    clusters = Clusters(stack)
    runner = stack.enter_context(asyncio.Runner())
    streams = AsyncExitStack()
    stack.callback(lambda: runner.run(streams.aclose()))

    def plan(open_watch: OpenWatch, put: Put, processes: Processes) -> Measurement:
        async def open_all() -> list[Receive]:
            return [await open_watch(clusters, streams) for _ in range(WATCHERS)]

        watchers = runner.run(open_all())
        return lambda: runner.run(_measure_changes(watchers, put, processes))

    jobs = clusters.open_client().jobs
    ours = plan(_watch_heroctl, lambda name: jobs.put(name, make_value()), clusters.our_processes)
    if not clusters.has_grpc:
        return ours, []
    put = etcd.connect_gateway(clusters.etcd_address)
    return ours, [plan(_watch_etcd, put, clusters.etcd_processes)]


async def _measure_changes(
    watchers: list[Receive], put: Put, processes: Processes
) -> dict[str, float]:
    with measure_cpu(*processes, CHANGES) as cpu:
        for _ in range(CHANGES):
            put(_KEY)
            for receive in watchers:
                await receive()
    return {"value": (cpu["leader_cpu_us"] + cpu["followers_cpu_us"]) / 1000}


async def _watch_heroctl(clusters: Clusters, streams: AsyncExitStack) -> Receive:
    host, _, port = clusters.address.rpartition(":")
    reader, writer = await asyncio.open_connection(host, port)
    streams.callback(writer.close)
    headers = f"Host: {host}\r\nAuthorization: Bearer {clusters.token}\r\n"
    writer.write(f"GET /v1/watch?prefix=jobs/{_KEY} HTTP/1.1\r\n{headers}\r\n".encode())
    await reader.readuntil(b"event: bookmark")
    return partial(reader.readuntil, b"event: put")


async def _watch_etcd(clusters: Clusters, streams: AsyncExitStack) -> Receive:
    channel = etcd_grpc.open_channel(clusters.etcd_address, is_async=True)
    stream = (await streams.enter_async_context(channel)).stream_stream(etcd_grpc.WATCH_METHOD)()
    await stream.write(etcd_grpc.encode_watch(_KEY))
    await stream.read()  # This response confirms that the watch exists.
    receive: Receive = stream.read
    return receive
