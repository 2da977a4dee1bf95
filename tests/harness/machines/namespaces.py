"""Nodes in separate network namespaces, connected by a bridge with packet filters."""

from __future__ import annotations

import ctypes
import json
import os
import subprocess
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from tests.harness.stress.faulty_cluster import FaultyCluster, Network

PORT = 7101
HUB_IP = "10.93.0.254"


def run(*words: str) -> None:
    subprocess.run(words, check=True, capture_output=True)


class Namespaces:
    """A `Network` for FaultyCluster with one namespace per node and a shared bridge.

    Packets are dropped on arrival, so each direction can be cut separately. Delays are not
    supported, because not every kernel has them.
    """

    can_reset = False

    def __init__(self, names: Iterable[str]) -> None:
        self.ids = {name: f"hero{os.getpid()}-{i}" for i, name in enumerate(names, start=1)}
        self.ips = {name: f"10.93.0.{i}" for i, name in enumerate(self.ids, start=1)}
        self._hub = f"hero{os.getpid()}-hub"
        self.addresses = {name: f"{ip}:{PORT}" for name, ip in self.ips.items()}

    def make(self) -> None:
        run("ip", "netns", "add", self._hub)
        run("ip", "-n", self._hub, "link", "add", "bridge", "type", "bridge")
        # Without a fixed MAC address, the bridge's would change with its ports.
        run("ip", "-n", self._hub, "link", "set", "bridge", "address", "02:00:00:00:00:01", "up")
        for number, (name, space) in enumerate(self.ids.items()):
            port = f"port{number}"
            run("ip", "netns", "add", space)
            link = ["link", "add", "wire", "netns", space, "type", "veth"]
            run("ip", *link, "peer", "name", port, "netns", self._hub)
            run("ip", "-n", self._hub, "link", "set", port, "master", "bridge", "up")
            run("ip", "-n", space, "address", "add", f"{self.ips[name]}/24", "dev", "wire")
            for device in ("wire", "lo"):
                run("ip", "-n", space, "link", "set", device, "up")
            self._nft(name, "add table inet faults")
            hook = "{ type filter hook input priority 0; }"
            self._nft(name, f"add chain inet faults arriving {hook}")

    def inside(self, name: str) -> list[str]:
        """Return the command prefix that runs a program in a node's namespace."""
        return ["ip", "netns", "exec", self.ids[name]]

    def attach(self, pid: int, ip: str) -> None:
        """Connect the network namespace of a process to the bridge, with the address `ip`."""
        port = f"port{pid}"
        inside = ("nsenter", f"--target={pid}", "--net")
        link = ["link", "add", "wire", "netns", str(pid), "type", "veth"]
        run("ip", *link, "peer", "name", port, "netns", self._hub)
        run("ip", "-n", self._hub, "link", "set", port, "master", "bridge", "up")
        run(*inside, "ip", "address", "add", f"{ip}/24", "dev", "wire")
        run(*inside, "ip", "link", "set", "wire", "up")

    def detach(self, pid: int) -> None:
        """Disconnect an attached process immediately, so that its address can be used again."""
        run("ip", "-n", self._hub, "link", "delete", f"port{pid}")

    def enter_hub(self) -> None:
        """Connect this thread, and the threads and processes that it starts, to the bridge only.

        They then have the address `HUB_IP`. There is no way back.
        """
        run("ip", "-n", self._hub, "address", "add", f"{HUB_IP}/24", "dev", "bridge")
        run("ip", "-n", self._hub, "link", "set", "lo", "up")
        with Path("/run/netns", self._hub).open("rb") as namespace:
            if ctypes.CDLL(None, use_errno=True).setns(namespace.fileno(), 0) != 0:
                raise OSError(ctypes.get_errno(), "cannot enter the network namespace")

    def remove(self, name: str) -> None:
        """Remove a node's namespace, so that its address no longer answers at all."""
        run("ip", "netns", "delete", self.ids[name])

    def cut(self, sources: Iterable[str], targets: Iterable[str]) -> None:
        """Drop packets from `sources` to `targets`."""
        ips = [self.ips[name] for name in sources]
        for target in targets:
            dropped = ", ".join(ip for ip in ips if ip != self.ips[target])
            self._nft(target, f"add rule inet faults arriving ip saddr {{ {dropped} }} drop")

    def heal(self) -> None:
        """Remove all packet filters."""
        for name in self.ids:
            self._nft(name, "flush chain inet faults arriving")

    def add_delay(self, sources: Iterable[str], targets: Iterable[str], delay_s: float) -> None:
        raise NotImplementedError("packets cannot be delayed here")

    def reset(self) -> None:
        raise NotImplementedError("connections cannot be broken here")

    def close(self) -> None:
        for space in (*self.ids.values(), self._hub):
            subprocess.run(["ip", "netns", "delete", space], check=False, capture_output=True)

    def _nft(self, name: str, command: str) -> None:
        run(*self.inside(name), "nft", command)


@contextmanager
def cluster_in_namespaces(folder: Path, *, size: int) -> Iterator[FaultyCluster]:
    """Run a TLS cluster with a network stack per node. Clients use the Unix sockets."""
    names = [f"node-{i + 1}" for i in range(size)]
    network = Namespaces(names)
    network.make()
    folder.mkdir()
    plan = [
        {"name": name, "raft": network.addresses[name], "api": "127.0.0.1:7100"} for name in names
    ]
    (folder / "cluster.json").write_text(json.dumps({"name": "faults", "nodes": plan}))

    def between(_: Mapping[str, str], __: Callable[[], Mapping[int, str]]) -> Network:
        return network

    with FaultyCluster(folder, size=size, tls=True, network=between) as cluster:
        for name, node in cluster.nodes.items():
            node.command_prefix = network.inside(name)
        yield cluster
