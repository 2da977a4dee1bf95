"""Where one node answers clients: on its unix socket, and over the network.

The same for `heroctl server` and for a member that lives in another service.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..config.model import Config, Limits

if TYPE_CHECKING:
    from ..server.http.api_server import ApiServer
    from ..server.node_interface import Node


class Serving:
    """The HTTP API of one node. Each listener has threads and connections of its own: over the
    socket the operator comes in while clients fill the other one."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._servers: dict[str, ApiServer] = {}

    def on_socket(self, config: Config) -> None:
        """Listens on the unix socket. Busy when another node answers there, FileFault."""
        from ..server.http.api_server import ApiServer  # asyncio, only where it is needed

        path = config.socket_path()
        self._start("socket", ApiServer(self._node, socket_path=path, limit=config.limits))

    def on_network(self, config: Config) -> None:
        """Listens at `api.listen`; nothing when it does. ConfigError for an address that cannot be
        had, Busy when another process has it."""
        from ..server.http.api_server import ApiServer

        if "network" not in self._servers:
            server = ApiServer(
                self._node,
                listen=config.api.listen,
                limit=config.limits,
                metrics_require_token=config.api.metrics_require_token,
            )
            self._start("network", server)

    def _start(self, name: str, server: ApiServer) -> None:
        self._servers[name] = server  # first: one that cannot listen has to be closed, too
        server.start()

    def use(self, limit: Limits) -> None:
        """Other limits for the requests that come from now on."""
        for server in self._servers.values():
            server.use(limit)

    def close(self) -> None:
        """Takes no new requests, and lets those under way end; the network first. Idempotent."""
        while self._servers:
            _, server = self._servers.popitem()
            server.close()
