"""The HTTP API of one node: a thread with its own event loop, from the first listener to the last
answer."""

from __future__ import annotations

import asyncio
import socket
import threading
from pathlib import Path
from typing import Final

from ...client import local_socket
from ...config.model import Limits
from ...errors import HeroctlError
from ..node_interface import Node
from .connection import Connections
from .dispatcher import Dispatcher
from .listeners import Listener, Strangers, handle_loop_exception, listen_tcp, tls_of_the_moment

_SHUTDOWN_TIMEOUT_S: Final = 5.0
_HANDSHAKE_TIMEOUT_S: Final = 10.0
_BACKLOG: Final = 1024


class ApiServer:
    """start() and close() may be called from any thread, once each. Over TCP it speaks TLS when the
    node has a certificate."""

    def __init__(
        self,
        node: Node,
        *,
        listen: str | None = None,
        socket_path: Path | None = None,
        limit: Limits | None = None,
        metrics_require_token: bool = False,
    ) -> None:
        self._node = node
        self._listen = listen
        self._socket_path = socket_path
        self._inode: int | None = None
        self._limit = limit = limit or Limits()
        self._loop = asyncio.new_event_loop()
        self._loop.set_exception_handler(handle_loop_exception)
        self._strangers = Strangers()
        self._dispatcher = Dispatcher(
            node, self._loop, limit, self._strangers, metrics_require_token=metrics_require_token
        )
        self._thread = threading.Thread(target=self._loop.run_forever, name="api", daemon=True)
        self._connections: Connections | None = None
        self._listeners: list[asyncio.Server] = []

    def start(self) -> None:
        """Listens. ConfigError for an address that cannot be had, Busy when another node has it."""
        sockets = self._open_sockets()
        self._thread.start()
        asyncio.run_coroutine_threadsafe(self._serve(sockets), self._loop).result()

    def use(self, limit: Limits) -> None:
        """Other limits for the requests that come from now on."""
        self._loop.call_soon_threadsafe(self._use, limit)

    def _use(self, limit: Limits) -> None:
        self._dispatcher.use(limit)
        if self._connections is not None:
            self._connections.limit = limit

    def close(self) -> None:
        """Takes no new requests, lets those under way end, and gives the socket's name back."""
        self._dispatcher.end_watches()
        if self._thread.is_alive():
            asyncio.run_coroutine_threadsafe(self._end(), self._loop).result()
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
            self._loop.close()
        self._dispatcher.close()
        if self._socket_path is not None and self._inode is not None:
            local_socket.remove(self._socket_path, self._inode)
            self._inode = None

    def __enter__(self) -> ApiServer:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _open_sockets(self) -> list[socket.socket]:
        opened: list[socket.socket] = []
        try:
            if self._listen is not None:
                opened.append(listen_tcp(self._listen, self._strangers))
            if self._socket_path is not None:
                opened.append(Listener(fileno=local_socket.listen(self._socket_path).detach()))
                self._inode = self._socket_path.stat().st_ino
        except HeroctlError:
            for listener in opened:
                listener.close()
            raise
        return opened

    async def _serve(self, sockets: list[socket.socket]) -> None:
        connections = Connections(self._dispatcher.answer, self._limit)
        self._connections = connections
        for listener in sockets:
            is_local = listener.family == socket.AF_UNIX
            tls = None if is_local else tls_of_the_moment(lambda: self._node.api_tls)
            handshake_s = None if tls is None else _HANDSHAKE_TIMEOUT_S
            self._listeners.append(
                await self._loop.create_server(
                    connections, sock=listener, ssl=tls, ssl_handshake_timeout=handshake_s
                )
            )
            # asyncio has set 100: whoever comes when so many wait tries again after a second.
            listener.listen(_BACKLOG)

    async def _end(self) -> None:
        for listener in self._listeners:
            listener.close()
        if self._connections is not None:
            await self._connections.end(_SHUTDOWN_TIMEOUT_S)
