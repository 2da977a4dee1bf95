"""A TCP proxy without timeouts or keepalive, for a machine of an emulated network."""

from __future__ import annotations

import select
import socket
import threading
from contextlib import AbstractContextManager, nullcontext, suppress


class TcpProxy:
    """Forwards the connections to `port`, in the network namespace of the creating thread."""

    def __init__(
        self,
        port: int,
        target: tuple[str, int],
        listen_in: AbstractContextManager[None] | None = None,
    ) -> None:
        """Start the proxy. `listen_in` enters another namespace, only for the listening socket."""
        with listen_in or nullcontext():
            self._listener = socket.create_server(("", port))
        self._target = target
        self._is_closed = False
        threading.Thread(target=self._accept_connections, daemon=True).start()

    def close(self) -> None:
        """Stop listening and end all connections."""
        self._is_closed = True
        self._listener.shutdown(socket.SHUT_RDWR)

    def _accept_connections(self) -> None:
        with suppress(OSError), self._listener:
            while True:
                client, _ = self._listener.accept()
                threading.Thread(target=self._forward, args=(client,), daemon=True).start()

    def _forward(self, client: socket.socket) -> None:
        with suppress(OSError), client, socket.create_connection(self._target) as server:
            while not self._is_closed:
                for source in select.select([client, server], [], [], 0.5)[0]:
                    if not (data := source.recv(65_536)):
                        return
                    (server if source is client else client).sendall(data)
