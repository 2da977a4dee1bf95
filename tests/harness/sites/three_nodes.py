"""Three control planes of one cluster in one process, on loopback."""

from __future__ import annotations

import os
import shutil
from dataclasses import replace
from pathlib import Path
from typing import Any

from heroctl_cli.local.cluster import is_settled
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.config.model import Api, Backup, Cluster, Config, Node, Raft
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.errors import NotApplied
from heroctl_core.node.control_plane import ControlPlane
from heroctl_core.state.extensions import Extension
from tests.harness.polling import wait

DEADLINE_S = 120.0
# This is the default. Beside other test workers, one fsync can take 0.4 s. With a shorter timeout,
# the cluster would then fail the requests in progress because it seems to have lost its quorum.
ELECTION_MS = 1000


class ThreeNodes:
    """A three-node cluster. `nodes` holds the running nodes by name."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.key_file = folder / "backup.key"
        generate_key_file(self.key_file)
        ports = find_free_ports(6)
        self.addresses = {f"n{i}": f"127.0.0.1:{port}" for i, port in enumerate(ports[:3])}
        self._api = {f"n{i}": f"127.0.0.1:{port}" for i, port in enumerate(ports[3:])}
        self.nodes: dict[str, ControlPlane] = {}
        # Each node's extensions, applied at its next start.
        self.extensions: dict[str, list[Extension]] = {}

    def config(self, name: str, **fields: Any) -> Config:
        config = Config(
            cluster=Cluster(name="test"),
            node=Node(name=name, data_dir=self.folder / name),
            raft=Raft(
                listen=self.addresses[name],
                peers={n: a for n, a in self.addresses.items() if n != name},
                election_timeout_ms=ELECTION_MS,
            ),
            api=Api(listen=self._api[name]),
            backup=Backup(encryption_key_file=(self.key_file,)),
        )
        return replace(config, **fields)

    def start(self, *names: str) -> None:
        for name in names or self.addresses:
            extensions = self.extensions.get(name, [])
            self.nodes[name] = ControlPlane.open(self.config(name), extensions=extensions, wait_s=0)

    def wait_ready(self) -> None:
        """Wait until the running nodes accept writes, are connected, and see three voters."""
        planes = self.nodes.values()
        wait(lambda: is_settled([plane.status().to_json() for plane in planes], voter_count=3))

    @staticmethod
    def voters(plane: ControlPlane) -> int:
        return sum(member.voter for member in plane.status().raft.members)

    def leader(self) -> str:
        """Wait for a leader and return its name."""
        found = wait(lambda: [n for n, p in self.nodes.items() if self.role(p) == "leader"])
        return str(found[0])

    def followers(self) -> list[str]:
        leader = self.leader()
        return [name for name in self.nodes if name != leader]

    @staticmethod
    def role(plane: ControlPlane) -> str:
        return plane.status().raft.role

    def stop(self, name: str) -> None:
        self.nodes.pop(name).close()

    def wipe(self, name: str) -> None:
        """Stop a node and delete its data directory."""
        self.stop(name)
        shutil.rmtree(self.folder / name)

    def close(self) -> None:
        for name in list(self.nodes):
            self.stop(name)


def put(plane: ControlPlane, name: str, **spec: Any) -> int:
    """Write a job and return its revision, retrying while the write was not applied."""

    def written() -> int | None:
        try:
            return plane.jobs.put(name, spec).revision
        except NotApplied:
            return None

    return wait(written)


def copy_folder(source: Path, target: Path) -> None:
    """Copy a data directory without its socket. Log segments are mostly zeros and stay sparse."""

    def copy(one: str, other: str) -> None:
        data = Path(one).read_bytes()
        Path(other).write_bytes(data.rstrip(b"\0"))
        os.truncate(other, len(data))
        shutil.copymode(one, other)

    shutil.copytree(source, target, copy_function=copy, ignore=shutil.ignore_patterns("*.sock"))
