"""Send requests to a node without HeroCtl's client."""

from __future__ import annotations

import http.client
import socket

from tests.harness.in_memory.memory_node import ServedNode


def send_raw(
    served: ServedNode, method: str, path: str, body: bytes | None = None, **headers: str
) -> tuple[int, dict[str, str], bytes]:
    """Send a request without our client and return the status, headers and body."""
    connection = http.client.HTTPConnection(served.address, timeout=10)
    request_headers = {name.replace("_", "-"): value for name, value in headers.items()}
    connection.request(method, path, body=body, headers=request_headers)
    response = connection.getresponse()
    data = response.read()
    connection.close()
    return response.status, dict(response.headers), data


LONG_S = 10.0


def connect(served: ServedNode) -> socket.socket:
    """Open a connection without sending anything."""
    host, port = served.address.split(":")
    return socket.create_connection((host, int(port)), timeout=LONG_S)
