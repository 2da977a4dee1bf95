"""Serve a node's HTTP API on its Unix socket and on the network.

Both `heroctl server` and a member embedded in another service use this module.
"""

from __future__ import annotations

import threading
from contextlib import ExitStack
from typing import TYPE_CHECKING

from ..config.model import Config, Limits

if TYPE_CHECKING:
    from pathlib import Path

    from ..server.http.api_server import ApiServer
    from ..server.node_interface import ApiNode


class ApiListeners:
    """The HTTP API listeners of one node.

    Each listener has its own threads and connections, so an operator can use the socket while
    clients saturate the network listener.
    """

    def __init__(self, node: ApiNode, socket_path: Path) -> None:
        self._node = node
        # The program may change its working directory before it asks for the socket.
        self.socket_path = socket_path.absolute()
        self._lock = threading.RLock()  # A signal handler may call `close` during `listen`.
        self._is_closed = False
        self._servers: dict[str, ApiServer] = {}

    @property
    def has_socket(self) -> bool:
        return "socket" in self._servers

    def listen(self, config: Config, *, on_socket: bool, on_network: bool) -> None:
        """Start serving on the Unix socket, on `api.listen` or on both, unless already serving.

        Both are bound before either serves. A client that gets a response from one is therefore
        never refused by the other. After an error, the call can be repeated. After `close`, it has
        no effect.

        Raises:
            Busy: Another process is using the socket or the address.
            ConfigError: The address cannot be bound.
            FileFault: The socket cannot be created.
        """
        with self._lock:
            if not self._is_closed:
                self._start_servers(config, {"socket": on_socket, "network": on_network})
            if self._is_closed:
                self.close()

    def _start_servers(self, config: Config, is_wanted: dict[str, bool]) -> None:
        new_servers = {
            name: self._create_server(name, config)
            for name in is_wanted
            if is_wanted[name] and name not in self._servers
        }
        with ExitStack() as rollback:
            for server in new_servers.values():
                rollback.callback(server.close)
            for server in new_servers.values():
                server.bind()
            for server in new_servers.values():
                server.start()
            rollback.pop_all()
        self._servers |= new_servers

    def _create_server(self, name: str, config: Config) -> ApiServer:
        from ..server.http.api_server import ApiServer  # Import asyncio only when needed.

        if name == "socket":
            return ApiServer(self._node, socket_path=self.socket_path, limit=config.limits)
        return ApiServer(
            self._node,
            listen=config.api.listen,
            limit=config.limits,
            metrics_require_token=config.api.metrics_require_token,
        )

    def apply_limits(self, limit: Limits) -> None:
        for server in list(self._servers.values()):
            server.set_limits(limit)

    def close(self) -> None:
        """Stop accepting requests and let those in progress finish.

        The network listener is closed first. Calling this again has no effect.
        """
        with self._lock:
            self._is_closed = True
        while self._servers:
            _, server = self._servers.popitem()
            server.close()
