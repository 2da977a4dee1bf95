"""A TCP proxy that holds back the bytes of chosen connections, like a slow or dead network."""

from __future__ import annotations

import math
import socket
import threading
from contextlib import suppress


class Flow:
    """One direction of a connection, which delivers bytes only up to a limit.

    Attributes:
        received: Everything that the sender has sent.
        has_ended: Whether the sender has closed the connection.
    """

    def __init__(self, source: socket.socket, sink: socket.socket, limit_bytes: float) -> None:
        self.received = b""
        self.has_ended = False
        self._source = source
        self._sink = sink
        self._limit_bytes = limit_bytes
        self._delivered_bytes = 0
        self._lock = threading.RLock()
        self.thread = threading.Thread(target=self._run, daemon=True)

    def allow(self, more_bytes: float = math.inf) -> None:
        """Deliver this many further bytes, even if the sender has gone, and hold the rest."""
        with self._lock:
            self._limit_bytes = self._delivered_bytes + more_bytes
            self._deliver()

    def _run(self) -> None:
        with suppress(OSError):
            while data := self._source.recv(65536):
                self.received += data
                self._deliver()
        self.has_ended = True

    def _deliver(self) -> None:
        with self._lock, suppress(OSError):
            start = self._delivered_bytes
            self._delivered_bytes = int(min(self._limit_bytes, len(self.received)))
            self._sink.sendall(self.received[start : self._delivered_bytes])


class HeldLink:
    """A running proxy to `upstream`, which never passes on the end of a connection.

    Attributes:
        requests: The client's side of each connection, oldest first.
        responses: The node's side of each connection.
        request_bytes: How much a new connection delivers to the node.
        response_bytes: How much a new connection delivers to the client.
    """

    def __init__(self, upstream: str) -> None:
        host, port = upstream.split(":")
        self._upstream = host, int(port)
        self.requests: list[Flow] = []
        self.responses: list[Flow] = []
        self.request_bytes = self.response_bytes = math.inf
        self._sockets: list[socket.socket] = []
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.address = f"127.0.0.1:{self._listener.getsockname()[1]}"
        self._thread = threading.Thread(target=self._accept, daemon=True)
        self._thread.start()

    def allow(self, more_bytes: float = math.inf) -> None:
        """Set the limit of all open connections. With 0 they die silently."""
        for flow in (*self.requests, *self.responses):
            flow.allow(more_bytes)

    def stop_listening(self) -> None:
        """Refuse new connections."""
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join()

    def close(self) -> None:
        """Close all connections."""
        self.stop_listening()
        for sock in self._sockets:
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
        for flow in (*self.requests, *self.responses):
            flow.thread.join()
        for sock in (self._listener, *self._sockets):
            sock.close()

    def _accept(self) -> None:
        with suppress(OSError):
            while True:
                client, _ = self._listener.accept()
                node = socket.create_connection(self._upstream)
                self._sockets += [client, node]
                self.responses.append(Flow(node, client, self.response_bytes))
                self.requests.append(Flow(client, node, self.request_bytes))
                self.responses[-1].thread.start()
                self.requests[-1].thread.start()
