"""A server that stops: whoever waits for an answer gets all of it, nobody else is waited for."""

from __future__ import annotations

import os
import socket
import ssl
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.client import HTTPResponse
from pathlib import Path

import pytest

from heroctl_cli.cluster.local_cluster import find_free_ports
from heroctl_core.crypto import pki
from heroctl_core.server.http import api_server
from heroctl_core.server.http.api_server import ApiServer
from tests.harness.memory_node import MemoryNode

LONG_S = 10.0


class Stopping:
    """A server over TLS that would wait for very long."""

    def __init__(self, folder: Path) -> None:
        pki.create_ca(folder, "test")
        made = pki.issue_certificate(folder, "node-1", addresses=["127.0.0.1"])
        self.node = MemoryNode(folder)
        self.node.api_tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self.node.api_tls.load_cert_chain(made.cert_file, made.key_file)
        self.trust = ssl.create_default_context(cafile=str(folder / "ca.crt"))
        self.port = find_free_ports(1)[0]
        self.server = ApiServer(self.node, listen=f"127.0.0.1:{self.port}")
        self.server.start()
        self.thread = threading.Thread(target=self.server.close, daemon=True)

    @contextmanager
    def asked(self, path: str, more: str = "") -> Iterator[HTTPResponse]:
        """The answer to a client that keeps its connection, of which the head is read."""
        self.node.acl.put_policy("all", [{"resource": "*", "name": "*", "actions": ["*"]}])
        token = self.node.acl.put_token(path[1:].replace("/", "-"), ["all"]).text
        plain = socket.create_connection(("127.0.0.1", self.port), LONG_S)
        with self.trust.wrap_socket(plain, server_hostname="127.0.0.1") as connection:
            connection.sendall(
                f"GET {path} HTTP/1.1\r\nAuthorization: Bearer {token}\r\n{more}\r\n".encode()
            )
            response = HTTPResponse(connection)
            response.begin()
            yield response


@pytest.fixture
def stopping(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Stopping]:
    """It stops when `thread` is started."""
    monkeypatch.setattr(api_server, "_SHUTDOWN_TIMEOUT_S", 1000.0)
    stopping = Stopping(tmp_path)
    yield stopping
    stopping.node.watches.close()


def test_a_stop_does_not_wait_for_silent_clients(stopping: Stopping) -> None:
    """Over TLS a connection ends when the client says so too, and one that keeps it for its next
    request does not look: each stop took five seconds."""
    with stopping.asked("/livez") as done, stopping.asked("/v1/watch") as watch:
        assert done.read() and watch.readline()
        stopping.thread.start()
        assert b"this node is stopping" in watch.read()
        stopping.thread.join(LONG_S)
        assert not stopping.thread.is_alive()


def test_an_answer_under_way_is_sent_to_its_end(stopping: Stopping) -> None:
    """Also when its client reads slowly."""
    for number in range(20):
        stopping.node.jobs.put(f"job-{number}", {"filling": "x" * 190_000})
    with stopping.asked("/v1/jobs") as answer:
        stopping.thread.start()
        length = int(answer.headers["Content-Length"])
        connections = stopping.server._connections
        while connections is None or not connections.is_closing:
            os.sched_yield()
        assert len(answer.read()) == length > 3_000_000
    stopping.thread.join(LONG_S)
    assert not stopping.thread.is_alive()


def test_a_stop_ends_connections_that_are_ending_already(stopping: Stopping) -> None:
    """A client that wanted one answer got it, and has not said that it is done, too."""
    with stopping.asked("/livez", "Connection: close\r\n") as answer:
        assert answer.read()
        stopping.server.close()
        assert stopping.server._connections is not None
        assert not stopping.server._connections.open
