"""Write jobs through a node's Unix socket with plain http.client."""

from __future__ import annotations

import http.client
import json
import socket
from pathlib import Path

from benchmarks.helpers.write_workloads import Put, make_value
from heroctl_core.client import local_socket


def connect_http(path: Path) -> Put:
    """Return a write function with its own keep-alive connection to a node's socket."""
    connection = _UnixHttpConnection(path)

    def put(name: str) -> None:
        body = json.dumps({"spec": make_value()}).encode()
        headers = {"Content-Type": "application/json"}
        connection.request("PUT", f"/v1/jobs/{name}", body, headers)
        response = connection.getresponse()
        data = response.read()
        if response.status != 200:
            raise RuntimeError(f"the node returned {response.status}: {data[:200]!r}")

    return put


class _UnixHttpConnection(http.client.HTTPConnection):
    """A keep-alive HTTP connection over a node's unix socket."""

    def __init__(self, path: Path) -> None:
        super().__init__("localhost", timeout=30)
        self._path = path

    def connect(self) -> None:
        self.sock: socket.socket = local_socket.connect(self._path, 5.0)
