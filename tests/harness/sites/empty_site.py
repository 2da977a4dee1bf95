"""Machines without any files, on which `heroctl init`, `join` and `recover` set up nodes."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

from heroctl_cli.local.cluster import LocalCluster, LocalNode
from heroctl_core.base.local_ports import find_free_ports

AS_PROD = ("--yes", "--confirm-cluster", "prod")
DESTROYED = "--others-destroyed"


class Machine(LocalNode):
    """A node whose files are where the setup commands put them."""

    @property
    def socket(self) -> Path:
        return self.data_dir / "heroctl.sock"

    @property
    def kit_file(self) -> Path:
        """The recovery kit, if `heroctl init` ran here."""
        return self.directory / "recovery-kit.txt"


class EmptySite(LocalCluster):
    """A group of machines, each with a directory and a Raft address."""

    def __init__(self, directory: Path, addresses: Mapping[str, str]) -> None:
        self.directory = directory
        self.machines = []
        for name, raft in addresses.items():
            host, port = raft.rsplit(":", 1)
            (directory / name).mkdir(parents=True, exist_ok=True)
            self.machines.append(Machine(name, directory / name, f"{host}:{int(port) - 1}", raft))
        self.nodes = {machine.name: machine for machine in self.machines}

    def wait_leader(self) -> str:
        """Return the name of the leader's machine, which differs from the name of its node."""

        def find_leader() -> str | None:
            statuses = {name: self.status(name) for name in self.nodes}
            return next((n for n, s in statuses.items() if s["leader"] == s["node"]), None)

        return self.wait(find_leader, "a node leads")


def find_loopback_addresses(*names: str) -> dict[str, str]:
    """Return a Raft address for each name. The port below it is free too, for the API."""
    addresses: dict[str, str] = {}
    while len(addresses) < len(names):
        api, raft = find_free_ports(2)
        if raft == api + 1:
            addresses[names[len(addresses)]] = f"127.0.0.1:{raft}"
    return addresses
