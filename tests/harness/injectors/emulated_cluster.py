"""A cluster of real nodes on an emulated network, with adjustable disks. Requires root and gcc."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from heroctl_cli.local.cluster import LocalCluster
from heroctl_core.crypto.pki import CA_CERTIFICATE
from tests.harness.injectors.emulated_network import EmulatedNetwork, links_between
from tests.harness.injectors.slow_disk import SlowDisks

API_PORT: Final = 22000
RAFT_PORT: Final = 22001
CLIENT: Final = "client"  # A machine without a node.


class EmulatedCluster(LocalCluster):
    """Nodes with TLS, each on its own machine of `network` and its own disk of `disks`.

    `status()` and `LocalNode.client()` use Unix sockets, which no network fault affects. Use
    `urls()` only on a machine of the network, for example inside `network.enter(CLIENT)`.
    """

    def __init__(
        self,
        directory: Path,
        *,
        size: int = 3,
        election_timeout_ms: int = 1000,
        map_peer_addresses: Callable[[Mapping[str, str]], Mapping[str, str]] = dict,
        blocks: Mapping[str, Mapping[str, object]] | None = None,
    ) -> None:
        """Create the machines, without starting any node."""
        names = [f"node-{number + 1}" for number in range(size)]
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        self.disks = SlowDisks(directory.resolve() / "disks")
        self.network = EmulatedNetwork([*names, CLIENT])
        self.peer_links = links_between(names, names)
        self.client_links = links_between([CLIENT], names)
        layout = [
            {"name": name, "api": f"{ip}:{API_PORT}", "raft": f"{ip}:{RAFT_PORT}"}
            for name, ip in self.network.ips.items()
            if name != CLIENT
        ]
        (directory / "cluster.json").write_text(json.dumps({"nodes": layout}))
        super().__init__(
            directory,
            size=size,
            election_timeout_ms=election_timeout_ms,
            map_peer_addresses=map_peer_addresses,
            tls=True,
            blocks=blocks,
        )
        self.ca_file = self.tls_dir / CA_CERTIFICATE
        for name, node in self.nodes.items():
            node.command_prefix = self.network.command_prefix(name)
            node.env |= self.disks.env(name)

    def urls(self, *names: str) -> list[str]:
        """Return the API addresses of the named nodes (default: all)."""
        return [f"https://{node.api}" for node in self._select_nodes(names)]

    def wait_roles(self) -> list[str]:
        """Wait for a leader, and return the names of all nodes with the leader first."""
        leader = self.wait_leader()
        return [leader, *(name for name in self.nodes if name != leader)]

    def power_off(self, name: str) -> None:
        """Kill a node without closing its connections. Heal the network before starting it."""
        self.network.cut(links_between([name], self.network.ips))
        self.kill(name)

    def close(self) -> None:
        """Kill all nodes, because a clean shutdown is slow under faults, and remove the network."""
        self.kill()
        self.network.close()
