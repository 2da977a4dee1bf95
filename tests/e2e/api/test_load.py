"""A real server with many clients: a thousand watchers, and a shutdown under load."""

from __future__ import annotations

import socket
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core import Client
from heroctl_core.errors import HeroctlError, NodeFault, OutcomeUnknown
from tests.harness.forked import ForkedCluster

WATCHERS = 1000
LONG_S = 30.0


@pytest.fixture
def lone(tmp_path: Path) -> Iterator[LocalCluster]:
    """Run one ready node."""
    with ForkedCluster(tmp_path / "lone", size=1) as cluster:
        cluster.start(bootstrap=True)
        cluster.wait_ready()
        yield cluster


def test_thousand_watchers_receive_a_change(lone: LocalCluster) -> None:
    node = lone.nodes["node-1"]
    host, _, port = node.api.partition(":")
    token = lone.make_token().read_text().strip()
    head = f"GET /v1/watch?prefix=jobs/ HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {token}\r\n"
    with ExitStack() as stack:
        watchers = []
        for _ in range(WATCHERS):
            watcher = stack.enter_context(socket.create_connection((host, int(port)), LONG_S))
            watcher.sendall(f"{head}\r\n".encode())
            watchers.append(watcher.makefile("rb"))
        for stream in watchers:
            assert stream.readline() == b"HTTP/1.1 200 OK\r\n"
            while stream.readline() != b"event: bookmark\n":
                pass
        with node.client() as client:
            client.request("PUT", "/v1/jobs/web", body={"spec": {"image": "shop/web:2"}})
            for stream in watchers:
                while stream.readline() != b"event: put\n":
                    pass
            assert client.get("/v1/jobs/web").revision


def test_shutdown_under_load_loses_no_acknowledged_write(lone: LocalCluster) -> None:
    node = lone.nodes["node-1"]
    token = lone.make_token().read_text().strip()
    under_way = threading.Semaphore(0)  # Released by the watcher and each writer.

    def write(number: int) -> tuple[int, HeroctlError]:
        """Return the number of acknowledged writes, and the error that ended them."""
        with Client(node.api, token=token, fail_fast=True) as client:
            for count in range(1_000_000):
                try:
                    client.request("PUT", f"/v1/jobs/job-{number}", body={"spec": {"count": count}})
                except HeroctlError as error:
                    return count, error
                if count == 20:
                    under_way.release()
        raise AssertionError("the server did not stop")

    def watch() -> list[str]:
        with Client(node.api, token=token, fail_fast=True) as client:
            events = client.stream_events("/v1/watch", {"prefix": "jobs/"})
            assert next(events).name == "bookmark"
            under_way.release()
            return [event.cursor for event in events]

    with ThreadPoolExecutor(9) as pool:
        watched = pool.submit(watch)
        writers = [pool.submit(write, number) for number in range(8)]
        assert all(under_way.acquire(timeout=LONG_S) for _ in range(9))
        assert lone.stop() == {"node-1": 0}
        assert isinstance(watched.exception(LONG_S), NodeFault)
        ended = [writer.result(LONG_S) for writer in writers]
    lone.start()
    lone.wait_ready()
    with node.client() as client:
        for number, (count, error) in enumerate(ended):
            found = client.get(f"/v1/jobs/job-{number}").body["spec"]["count"]
            unsure = isinstance(error, OutcomeUnknown)
            assert found in ((count - 1, count) if unsure else (count - 1,)), error
