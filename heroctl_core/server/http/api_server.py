"""The HTTP API server of a node, which runs its own event loop in a dedicated thread."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
import threading
from concurrent.futures import Future
from pathlib import Path
from typing import Final

from ...base.threads.deadlines import limit_wait
from ...client import local_socket
from ...config.model import Limits
from ...errors import HeroctlError, UsageError
from ..node_interface import ApiNode
from .connection import ApiConnectionManager
from .dispatcher import RequestDispatcher
from .listeners import (
    Listener,
    UnauthenticatedApiConnections,
    create_reloading_tls_context,
    handle_loop_exception,
    listen_tcp,
)

_SHUTDOWN_TIMEOUT_S: Final = 5.0
_HANDSHAKE_TIMEOUT_S: Final = 10.0
_BACKLOG: Final = 1024
_SOCKET_CHECK_S: Final = 2.0

log: Final = logging.getLogger("heroctl.api")


class ApiServer:
    """An HTTP server for the API of one node.

    `start` and `close` may each be called once, from any thread. The TCP listener uses TLS if the
    node has a certificate. If the file of the Unix socket is deleted, it is created again.
    """

    def __init__(
        self,
        node: ApiNode,
        *,
        listen: str | None = None,
        socket_path: Path | None = None,
        limit: Limits | None = None,
        metrics_require_token: bool = True,
    ) -> None:
        self._node = node
        self._listen = listen
        self._socket_path = socket_path and socket_path.absolute()
        self._socket_keeper: asyncio.Task[None] | None = None
        self._inode: int | None = None
        self._limit = limit = limit or Limits()
        self._loop = asyncio.new_event_loop()
        self._loop.set_exception_handler(handle_loop_exception)
        self._unauthenticated = UnauthenticatedApiConnections()
        self._dispatcher = RequestDispatcher(
            node,
            self._loop,
            limit,
            self._unauthenticated,
            metrics_require_token=metrics_require_token,
        )
        self._loop_started: Future[None] = Future()
        self._thread = threading.Thread(target=self._run_loop, name="api", daemon=True)
        self._connections: ApiConnectionManager | None = None
        self._listeners: dict[socket.socket, asyncio.Server] = {}
        self._sockets: list[Listener] = []

    def bind(self) -> None:
        """Open the sockets, unless they are open. Connections wait in the backlog until `start`.

        Raises:
            ConfigError: The address cannot be bound.
            Busy: Another process is already listening on the address.
        """
        self._sockets = self._sockets or self._open_sockets()

    def start(self) -> None:
        """Open the listeners and start serving requests.

        Raises:
            ConfigError: The address cannot be bound.
            Busy: Another process is already listening on the address.
            UsageError: gevent has patched threading, and another event loop is running.
        """
        self.bind()
        self._thread.start()
        if error := self._loop_started.exception():
            self._close_sockets()
            raise error
        asyncio.run_coroutine_threadsafe(self._start_listeners(), self._loop).result()

    def _run_loop(self) -> None:
        # Under gevent, all threads share one system thread, which can run only one event loop.
        if asyncio._get_running_loop() is None:
            self._loop_started.set_result(None)
            self._loop.run_forever()
        else:
            self._loop.close()
            message = "under gevent, a process can serve the socket or api.listen, but not both"
            hint = (
                "a node with peers or recover always serves the socket; run it in a process of "
                "its own with heroctl_core.connect()"
            )
            self._loop_started.set_exception(UsageError(message, hint=hint))

    def set_limits(self, limit: Limits) -> None:
        """Apply new limits to all subsequent requests."""
        self._loop.call_soon_threadsafe(self._apply_limits, limit)

    def _apply_limits(self, limit: Limits) -> None:
        self._dispatcher.set_limits(limit)
        if self._connections is not None:
            self._connections.limit = limit

    def close(self) -> None:
        """Stop accepting requests, finish those in progress and remove the Unix socket."""
        self._dispatcher.end_watches()
        if self._thread.is_alive():
            shutdown = self._shut_down(limit_wait(_SHUTDOWN_TIMEOUT_S))
            asyncio.run_coroutine_threadsafe(shutdown, self._loop).result()
            self._loop.call_soon_threadsafe(self._loop.stop)
            self._thread.join()
        self._loop.close()
        self._close_sockets()
        self._dispatcher.close()

    def __enter__(self) -> ApiServer:
        self.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _open_sockets(self) -> list[Listener]:
        sockets: list[Listener] = []
        try:
            if self._listen is not None:
                sockets.append(listen_tcp(self._listen, self._unauthenticated))
            if self._socket_path is not None:
                sockets.append(self._open_unix_socket(self._socket_path))
        except HeroctlError:
            for listener in sockets:
                listener.close()
            raise
        return sockets

    def _open_unix_socket(self, path: Path) -> Listener:
        listener = Listener(fileno=local_socket.listen(path).detach())
        self._inode = path.stat().st_ino
        return listener

    def _remove_socket_file(self) -> None:
        """Delete the file while the socket is open. Afterwards, a successor may get its inode."""
        if self._socket_path is not None and self._inode is not None:
            local_socket.remove(self._socket_path, self._inode)
            self._inode = None

    def _close_sockets(self) -> None:
        self._remove_socket_file()
        for listener in self._sockets:
            listener.close()

    async def _start_listeners(self) -> None:
        connections = ApiConnectionManager(self._dispatcher.handle_request, self._limit)
        self._connections = connections
        for listener in self._sockets:
            await self._serve(listener, connections)
        if self._socket_path is not None:
            keeper = self._keep_socket_file(self._socket_path, connections)
            self._socket_keeper = self._loop.create_task(keeper)

    async def _serve(self, listener: socket.socket, connections: ApiConnectionManager) -> None:
        is_local = listener.family == socket.AF_UNIX
        tls = None if is_local else create_reloading_tls_context(lambda: self._node._api_tls)
        handshake_timeout_s = None if tls is None else _HANDSHAKE_TIMEOUT_S
        self._listeners[listener] = await self._loop.create_server(
            connections, sock=listener, ssl=tls, ssl_handshake_timeout=handshake_timeout_s
        )
        # asyncio sets a backlog of 100. A client that finds the backlog full retries only after a
        # second.
        listener.listen(_BACKLOG)

    async def _keep_socket_file(self, path: Path, connections: ApiConnectionManager) -> None:
        """Listen again whenever `path` disappears, as a cleaner of temporary files may cause."""
        has_failed = False
        while True:
            await asyncio.sleep(_SOCKET_CHECK_S)
            if os.path.lexists(path):
                continue
            try:
                listener = self._open_unix_socket(path)
            except (HeroctlError, OSError) as error:
                if not has_failed:
                    log.warning("the deleted socket cannot be created again yet: %s", error)
                has_failed = True
                continue
            has_failed = False
            log.warning("the socket %s was deleted, and has been created again", path)
            self._listeners.pop(self._sockets.pop()).close()  # The Unix socket is the last one.
            self._sockets.append(listener)
            await self._serve(listener, connections)

    async def _shut_down(self, timeout_s: float) -> None:
        if self._socket_keeper is not None:
            self._socket_keeper.cancel()
            await asyncio.wait([self._socket_keeper])
        self._remove_socket_file()
        for listener in self._sockets:
            listener.is_closing = True
        # asyncio sets up an accepted connection one turn later. A closed server would leak it.
        await asyncio.sleep(0)
        for server in self._listeners.values():
            server.close()
        if self._connections is not None:
            await self._connections.close_all(timeout_s)
