"""A real three-node cluster inside the test's process."""

from __future__ import annotations

import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, Self, TypeVar

from ..base.files.atomic import create_directory
from ..base.local_ports import find_free_ports
from ..client.blocking.client import Client
from ..config.model import Backup, Config, Node, Raft
from ..crypto.keys import generate_key_file
from ..errors import NotApplied, UsageError
from ..node.control_plane import ControlPlane
from ..state.extensions import Extension

T = TypeVar("T")

_TIMEOUT_S: Final = 60.0
_POLL_INTERVAL_S: Final = 0.01
_NAMES: Final = ("node-1", "node-2", "node-3")


class LocalCluster:
    """Three nodes on free loopback ports, which a test can stop and restart. A context manager.

    Args:
        directory: An empty directory for the nodes' data. It is created if it does not exist.
        extensions: The extensions to register on every node.

    Attributes:
        nodes: The running nodes. A restarted node is a new ControlPlane.
    """

    def __init__(self, directory: str | Path, *, extensions: Sequence[Extension] = ()) -> None:
        key_file = Path(directory, "backup.key").absolute()
        create_directory(key_file.parent)
        generate_key_file(key_file)
        addresses = _find_free_addresses()
        self._configs = [
            Config(
                node=Node(name=name, data_dir=key_file.with_name(name)),
                raft=Raft(listen=address, peers={n: a for n, a in addresses.items() if n != name}),
                backup=Backup(encryption_key_file=(key_file,)),
            )
            for name, address in addresses.items()
        ]
        self._extensions = extensions
        self._clients: list[Client] = []
        self.nodes: list[ControlPlane] = []
        try:
            self.restart()
        except BaseException:
            self.close()
            raise

    @property
    def addresses(self) -> list[str]:
        """The Unix sockets of all three nodes, for a Client, an AsyncClient or HEROCTL_ADDR."""
        return [f"unix:{config.socket_path()}" for config in self._configs]

    @property
    def leader(self) -> ControlPlane:
        """The Raft leader. This waits for an election, and raises UsageError without a quorum."""
        if len(self.nodes) < 2:
            raise UsageError("the cluster has no quorum", hint="call restart() first")
        return _poll(self._find_leader, "a leader")

    def client(self) -> Client:
        """Return a new client with full permissions, which is closed with the cluster."""
        self._clients.append(client := Client(self.addresses))
        return client

    def stop_leader(self) -> None:
        """Shut down the leader, and wait for a new one if a quorum remains."""
        self.nodes.remove(leader := self.leader)
        leader.close()
        if len(self.nodes) > 1:
            _poll(self._find_leader, "a new leader")

    def lose_quorum(self) -> ControlPlane:
        """Shut down all nodes but one, and return that node once it refuses writes."""
        while len(self.nodes) > 1:
            self.nodes.pop().close()
        _poll(lambda: not self.nodes[0].status().has_quorum, "the loss of the quorum")
        return self.nodes[0]

    def restart(self) -> None:
        """Start the stopped nodes with their data, and wait until all three serve requests."""
        for config in self._configs:
            if all(node.config.node != config.node for node in self.nodes):
                self.nodes.append(ControlPlane.open(config, extensions=self._extensions, wait_s=0))
        _poll(self._find_leader, "a leader")

    def close(self) -> None:
        """Close the clients and the nodes. Idempotent."""
        while self._clients:
            self._clients.pop().close()
        while self.nodes:
            self.nodes.pop().close()

    def _find_leader(self) -> ControlPlane | None:
        """Return the leader if every running node can read through it."""
        try:
            for node in self.nodes:
                node.settings.list(limit=1)
        except NotApplied:
            return None
        names = {node.status().leader for node in self.nodes}
        return next((node for node in self.nodes if names == {node.config.node.name}), None)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __repr__(self) -> str:
        return f"<LocalCluster, {len(self.nodes)} of {len(_NAMES)} nodes running>"


def _find_free_addresses() -> dict[str, str]:
    ports = find_free_ports(len(_NAMES))
    return {name: f"127.0.0.1:{port}" for name, port in zip(_NAMES, ports, strict=True)}


def _poll(find: Callable[[], T | None], goal: str) -> T:
    """Return the first truthy result of `find`, or raise TimeoutError, which names `goal`."""
    until_s = time.monotonic() + _TIMEOUT_S
    while not (result := find()):
        if time.monotonic() >= until_s:
            raise TimeoutError(f"waited {_TIMEOUT_S:g} s for {goal}")
        time.sleep(_POLL_INTERVAL_S)
    return result
