"""Serve a node's HTTP API on its Unix socket and on the network.

Both `heroctl server` and a member embedded in another service use this module.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..config.model import Config, Limits

if TYPE_CHECKING:
    from ..server.http.api_server import ApiServer
    from ..server.node_interface import ApiNode


class ApiListeners:
    """The HTTP API listeners of one node.

    Each listener has its own threads and connections, so an operator can use the socket while
    clients saturate the network listener.
    """

    def __init__(self, node: ApiNode) -> None:
        self._node = node
        self._servers: dict[str, ApiServer] = {}

    def listen_on_socket(self, config: Config) -> None:
        """Start listening on the Unix socket.

        Raises:
            Busy: Another node is listening on the socket.
            FileFault: The socket cannot be created.
        """
        from ..server.http.api_server import ApiServer  # Import asyncio only when needed.

        path = config.socket_path()
        self._start_listener("socket", ApiServer(self._node, socket_path=path, limit=config.limits))

    def listen_on_network(self, config: Config) -> None:
        """Start listening on `api.listen`, unless already listening.

        Raises:
            ConfigError: The address cannot be bound.
            Busy: Another process is using the address.
        """
        from ..server.http.api_server import ApiServer

        if "network" not in self._servers:
            server = ApiServer(
                self._node,
                listen=config.api.listen,
                limit=config.limits,
                metrics_require_token=config.api.metrics_require_token,
            )
            self._start_listener("network", server)

    def _start_listener(self, name: str, server: ApiServer) -> None:
        # Register it first: it must be closed even if it cannot listen.
        self._servers[name] = server
        server.start()

    def apply_limits(self, limit: Limits) -> None:
        """Apply new limits to subsequent requests."""
        for server in self._servers.values():
            server.set_limits(limit)

    def close(self) -> None:
        """Stop accepting requests and let those in progress finish.

        The network listener is closed first. Calling this again has no effect.
        """
        while self._servers:
            _, server = self._servers.popitem()
            server.close()
