"""A fake node that sends scripted responses, for client tests."""

from __future__ import annotations

import json
import socket
import threading
from contextlib import suppress
from typing import Final

OK: Final = (
    b'HTTP/1.1 200 OK\r\nContent-Type: application/json\r\nContent-Length: 14\r\n\r\n{"revision":1}'
)


class ScriptedNode:
    """A server that answers the n-th connection with the n-th script.

    A script is the bytes to send, or None to disconnect.
    """

    def __init__(self, *scripts: bytes | None) -> None:
        self.requests: list[bytes] = []
        self._scripts = scripts
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        for script in self._scripts:
            try:
                connection, _ = self._listener.accept()
            except OSError:
                return
            with connection:
                self.requests.append(connection.recv(65536))
                if script is not None:
                    connection.sendall(script)
        self._listener.close()

    def close(self) -> None:
        with suppress(OSError):  # The listener may already be closed.
            self._listener.shutdown(socket.SHUT_RDWR)  # Wakes up the blocked `accept`.
        self._listener.close()
        self._thread.join(10)


def build_problem_response(status: int, **fields: object) -> bytes:
    """Build an HTTP response with a problem document."""
    body = json.dumps({"detail": "x", **fields}).encode()
    head = f"HTTP/1.1 {status} No\r\nContent-Type: application/problem+json\r\n"
    return f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body
