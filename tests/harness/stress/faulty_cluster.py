"""A cluster of real node processes that supports fault injection.

By default, the nodes are connected through tests/harness/injectors/link_proxy.py. Clock jumps and
hanging disks need gcc, and a full disk needs root. The faults are defined in
tests/harness/stress/fault_kinds.py.
"""

from __future__ import annotations

import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, Protocol

from heroctl_cli.local.cluster import LocalNode, build_exit_with_parent_command
from heroctl_core import Client
from heroctl_core.crypto.pki import CA_CERTIFICATE, create_ca, issue_certificate
from heroctl_core.errors import HeroctlError, NodeFault
from heroctl_core.raft.log.entry_log import SEGMENT_BYTES
from tests.harness.forked import ForkedCluster

from ..injectors.link_proxy import LinkProxy, Pids
from ..injectors.skewed_clock import SkewedClocks
from ..injectors.slow_disk import SlowDisks
from ..injectors.small_disk import SmallDisk
from ..paths import ROOT

CLIENTS: Final = "clients"  # The name of this process in `api_network`.
_DISK_MB: Final = 256
_FILL_TIMEOUT_S: Final = 30.0
_CATCH_UP_TIMEOUT_S: Final = 30.0
_BULK_BYTES: Final = 150_000
_BULK: Final = {"v": 0, "pad": "x" * _BULK_BYTES}


class Network(Protocol):
    """The network between the nodes.

    `addresses` holds the address at which each node is dialed. `can_reset` says whether connections
    can be reset.
    """

    addresses: dict[str, str]
    can_reset: bool

    def cut(self, sources: Iterable[str], targets: Iterable[str]) -> None: ...
    def add_delay(self, sources: Iterable[str], targets: Iterable[str], delay_s: float) -> None: ...
    def heal(self) -> None: ...
    def reset(self) -> None: ...
    def close(self) -> None: ...


class FaultyCluster(ForkedCluster):
    """A cluster whose nodes reach each other only through `network`.

    Attributes:
        nodes: The machines that are meant to be members. A change replaces the whole dict, because
            other threads iterate over it.
        machines: Those and the spare machines.
        api_network: The proxies between this process and the nodes' HTTP ports.
    """

    def __init__(
        self,
        directory: Path,
        *,
        size: int,
        election_timeout_ms: int = 1000,
        clocks: bool = False,
        small_disk: bool = False,
        slow_disks: bool = False,
        tls: bool = False,
        spares: int = 0,
        embedded: bool = False,
        network: Callable[[Mapping[str, str], Pids], Network] = LinkProxy,
    ) -> None:
        """Create the cluster, and `spares` machines that can join it later.

        With `small_disk`, the first node gets a disk that can be filled. With `embedded`, every
        second machine runs tests/harness/stress/embedded_node.py instead of `heroctl server`.
        """
        self._make_network = network
        self._paused: dict[str, list[tuple[float, float]]] = {}
        self._hangs: dict[str, list[tuple[float, float]]] = {}
        if tls:
            _issue_certificates(
                directory / "tls", [f"node-{number}" for number in range(1, size + spares + 1)]
            )
        super().__init__(
            directory,
            size=size + spares,
            name="faults",
            election_timeout_ms=election_timeout_ms,
            map_peer_addresses=self._route_through_network,
            tls=tls,
        )
        self.machines = dict(self.nodes)
        self.embedded_names = list(self.machines)[1::2] if embedded else []
        self.api_network = LinkProxy(
            {name: node.api for name, node in self.machines.items()},
            self._get_names_by_pid,
            client=CLIENTS,
        )
        self.clocks = SkewedClocks(self.directory / "clocks", list(self.nodes)) if clocks else None
        self.slow_disks = SlowDisks(self.directory / "disks") if slow_disks else None
        for name, node in self.nodes.items():
            if self.clocks is not None:
                _add_injector(node, self.clocks.env(name))
            if self.slow_disks is not None:
                _add_injector(node, self.slow_disks.env(name, keeps_syncs=True))
        self.small_disk_node = next(iter(self.nodes.values()))
        self.disk = SmallDisk(self.small_disk_node.data_dir, _DISK_MB) if small_disk else None
        if self.disk is not None:
            self.disk.mount()
        self._spares: list[str] = list(self.machines)[size:]
        self.set_nodes(list(self.machines)[:size])

    @property
    def journal_directory(self) -> Path:
        """The directory in which callers record their transactions."""
        return self.directory / "transactions"

    @property
    def ages_directory(self) -> Path:
        """The directory in which readers record the ages that they see, if it exists."""
        return self.directory / "ages"

    @property
    def ca_file(self) -> Path:
        """The certificate that clients must trust."""
        return self.tls_dir / CA_CERTIFICATE

    def list_proxied_api_addresses(self) -> list[str]:
        """Return the addresses of all machines in `api_network`. This needs TLS."""
        return [f"https://{address}" for address in self.api_network.addresses.values()]

    def connect(self) -> Client:
        """Return an operator's client of the Unix sockets of all machines."""
        return Client([f"unix:{node.socket}" for node in self.machines.values()])

    def connect_through_proxies(self, *names: str, fail_fast: bool = False) -> Client:
        """Return a client of the named machines (default: all) in `api_network`. This needs TLS."""
        addresses = [f"https://{self.api_network.addresses[name]}" for name in names]
        return Client(
            addresses or self.list_proxied_api_addresses(),
            token_file=self.token_file,
            ca_file=self.ca_file,
            fail_fast=fail_fast,
        )

    def set_nodes(self, names: Sequence[str]) -> None:
        """Make these machines the nodes, and list them in each other's `raft.peers`.

        The file of a node that is down stays as it is, as it would on a real machine.
        """
        is_initial = not any(node.is_running for node in self.machines.values())
        for name in names:
            node = self.machines[name]
            if is_initial or node.is_running or name not in self.nodes:
                config = node.read_config()
                config["cluster"]["bootstrap_expect"] = len(names)
                config["raft"]["peers"] = {peer: self.network.addresses[peer] for peer in names}
                node.write_config(config)
        self.nodes = {name: self.machines[name] for name in names}

    def start_spare(self) -> str:
        """Start the spare machine that has been unused for longest, and return its name."""
        name = self._spares.pop(0)
        self.set_nodes([*self.nodes, name])
        self.start(name)
        return name

    def retire(self, name: str) -> None:
        """Kill and erase a machine that is no longer a node, and keep it as a spare."""
        node = self.machines[name]
        if node.process is not None:
            node.process.kill()
            node.process.wait()
            node.process = None
        shutil.rmtree(node.data_dir)
        self._spares.append(name)

    def _spawn_process(self, node: LocalNode, arguments: list[str]) -> subprocess.Popen[bytes]:
        if node.name not in self.embedded_names:
            return super()._spawn_process(node, arguments)
        self.journal_directory.mkdir(exist_ok=True)
        command = [sys.executable, "-m", "tests.harness.stress.embedded_node"]
        with node.log_file.open("ab") as log:
            return subprocess.Popen(
                [
                    *build_exit_with_parent_command(),
                    *command,
                    node.config_file,
                    self.journal_directory,
                    self.ages_directory,
                ],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=ROOT,
                env=os.environ | node.env,
                start_new_session=True,
            )

    def _route_through_network(self, raft: Mapping[str, str]) -> Mapping[str, str]:
        self.network = self._make_network(raft, self._get_names_by_pid)
        return self.network.addresses

    def _get_names_by_pid(self) -> dict[int, str]:
        processes = {name: node.process for name, node in self.machines.items()}
        return {process.pid: name for name, process in processes.items() if process is not None}

    def pause(self, name: str) -> None:
        """Pause a node with SIGSTOP."""
        node = self.nodes[name]
        if node.process is not None and node.is_running:
            self._paused.setdefault(name, []).append((time.monotonic(), float("inf")))
            node.process.send_signal(signal.SIGSTOP)

    def resume(self, name: str) -> None:
        """Resume a node with SIGCONT if it is paused."""
        node = self.nodes[name]
        pauses = self._paused.get(name, [])
        if pauses and pauses[-1][1] == float("inf"):
            pauses[-1] = (pauses[-1][0], time.monotonic())
            if node.process is not None and node.is_running:
                node.process.send_signal(signal.SIGCONT)

    def hang_disk(self, name: str) -> None:
        """Make the disk syncs of a node hang until `release_disk`."""
        assert self.slow_disks is not None
        self._hangs.setdefault(name, []).append((time.monotonic(), float("inf")))
        self.slow_disks.set(name, float("inf"))

    def release_disk(self, name: str) -> None:
        """Let the disk syncs of a node finish if they hang."""
        if self.slow_disks is not None:
            self.slow_disks.set(name, 0.0)
        now_s = time.monotonic()
        hangs = self._hangs.get(name, [])
        self._hangs[name] = [(began_s, min(ended_s, now_s)) for began_s, ended_s in hangs]

    def paused_s(self, name: str, began_s: float, ended_s: float) -> float:
        """Return how many seconds between `began_s` and `ended_s` the node was paused.

        A hanging disk counts, because it stops the Raft thread, which ends overdue writes.
        """
        spans = self._paused.get(name, []) + self._hangs.get(name, [])
        return sum(max(0.0, min(ended_s, e) - max(began_s, b)) for b, e in spans)

    def leader(self) -> str | None:
        """Return the node that claims leadership in the highest term, or None."""
        leaders: list[tuple[int, str]] = []
        for name, node in self.nodes.items():
            try:
                with node.client(timeout_s=0.5) as client:
                    status = client.get("/v1/status").body
            except HeroctlError:
                continue
            if status["role"] == "leader":
                leaders.append((status["term"], name))
        return max(leaders)[1] if leaders else None

    def list_exited_nodes(self) -> list[str]:
        """Return the nodes that exited without being stopped."""
        nodes = self.nodes.values()
        return [n.name for n in nodes if n.process is not None and n.process.poll() is not None]

    def close(self) -> None:
        """Stop all remaining nodes and the network."""
        self.nodes = self.machines  # A failed membership change may have left a spare running.
        for name in self.nodes:
            self.resume(name)
            self.release_disk(name)
        try:
            super().close()
        finally:
            self.network.close()
            self.api_network.close()
            if self.disk is not None:
                self.disk.unmount()

    def write_until_full(self) -> None:
        """Fill the small disk and write until its node reports that it has no space.

        The log is preallocated, so the timeout starts only once a whole segment has been written.
        """
        assert self.disk is not None
        self.disk.fill()
        number = 0
        written_bytes = 0
        end_s = time.monotonic() + _FILL_TIMEOUT_S
        while not self._reports_full_disk():
            name = list(self.nodes)[number % len(self.nodes)]
            number += 1
            try:
                with self.nodes[name].client(timeout_s=2.0) as client:
                    client.request("PUT", f"/v1/jobs/bulk-{number % 8}", body={"spec": _BULK})
            except HeroctlError:
                pass  # The node with the full disk, or one that has not reconnected yet.
            else:
                written_bytes += _BULK_BYTES
                if written_bytes <= SEGMENT_BYTES:
                    end_s = time.monotonic() + _FILL_TIMEOUT_S
            if time.monotonic() > end_s:
                raise NodeFault(
                    f"{self.small_disk_node.name} keeps writing although its disk is full"
                )

    def lose_disk(self, name: str) -> None:
        """Kill a node and delete its data directory.

        Wait for all nodes to catch up first: if a second replica is lost before the first is
        rebuilt, it may have been the last one.
        """
        self.wait(
            self._are_all_caught_up,
            "all nodes are voters and up to date",
            timeout_s=_CATCH_UP_TIMEOUT_S,
        )
        self.kill(name)
        self.destroy(name)

    def _are_all_caught_up(self) -> bool:
        leader = self.leader()
        if leader is None:
            return False
        status = self.status(leader)
        members = [m for m in status["members"] if m["voter"] and m["is_connected"]]
        behind = [m for m in members if (m["match_index"] or 0) < status["commit_index"]]
        others = [m for m in behind if m["name"] != leader]
        return len(members) == len(status["members"]) == len(self.nodes) and not others

    def _reports_full_disk(self) -> bool:
        with self.small_disk_node.client(timeout_s=2.0) as client:
            return "no space" in str(client.get("/v1/status").body["warnings"])


def _add_injector(node: LocalNode, env: Mapping[str, str]) -> None:
    """Add an injector's variables to a node, keeping the libraries that it already preloads."""
    libraries = [*node.env.get("LD_PRELOAD", "").split(), env["LD_PRELOAD"]]
    node.env |= {**env, "LD_PRELOAD": " ".join(libraries)}


def _issue_certificates(directory: Path, names: Sequence[str]) -> None:
    """Issue certificates dated two days ago, so that nodes can start a day in the past."""
    issued_at = datetime.now(UTC) - timedelta(days=2)
    create_ca(directory, "faults", now=issued_at)
    for name in names:
        issue_certificate(directory, name, addresses=["127.0.0.1", "localhost"], now=issued_at)
