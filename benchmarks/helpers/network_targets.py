"""HeroCtl and etcd on an emulated network, behind the one interface that `bench_network` needs.

Create a target outside its network, and use it only inside `network.enter(CLIENT)`.
"""

from __future__ import annotations

import http.client
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final, Protocol

from benchmarks.helpers import etcd
from heroctl_core import Client, HeroctlError
from tests.harness.injectors.emulated_cluster import API_PORT, CLIENT, RAFT_PORT, EmulatedCluster
from tests.harness.injectors.emulated_network import EmulatedNetwork
from tests.harness.injectors.emulated_services import LOCK_HELD, LOCK_LOST, EmulatedServices
from tests.harness.polling import wait

NODES: Final = ("node-1", "node-2", "node-3")
REQUEST_ERRORS: Final = (HeroctlError, OSError, http.client.HTTPException, RuntimeError)
_KEY: Final = "key"
_LOCK_TTL_S: Final = 15


class Target(Protocol):
    """Three nodes with TLS, whose disk syncs take no time."""

    network: EmulatedNetwork
    clients: ExitStack  # Closing it ends the watches and locks.

    def find_leader(self, node: str) -> str | None:
        """Return the leader that `node` follows."""

    def read_term(self, node: str) -> int:
        """Return the Raft term of `node`."""

    def write(self, node: str, value: str, timeout_s: float) -> None:
        """Try one write on a new connection, and raise one of REQUEST_ERRORS if it fails."""

    def watch(self) -> Iterator[str]:
        """Yield the written values, through the system's own client with all three addresses."""

    def hold_lock(self, node: str) -> Callable[[], bool]:
        """Acquire a lock through `node`, and return a function that checks whether it was lost."""

    def slow_down_disk(self, node: str, sync_s: float) -> None:
        """Make each disk sync of `node` take `sync_s`."""


class HeroctlServers:
    """A `Target` of `heroctl server` processes."""

    cluster_class = EmulatedCluster

    def __init__(self, stack: ExitStack) -> None:
        directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="heroctl-bench-"))
        self.clients = ExitStack()
        self._cluster = stack.enter_context(closing(self.cluster_class(Path(directory))))
        self.network = self._cluster.network
        self._cluster.start()
        self._cluster.wait_ready()
        self._token = self._cluster.make_token().read_text().strip()

    def find_leader(self, node: str) -> str | None:
        return self._cluster.status(node)["leader"]

    def read_term(self, node: str) -> int:
        return self._cluster.status(node)["term"]

    def write(self, node: str, value: str, timeout_s: float) -> None:
        with self._connect(node, fail_fast=True) as client:
            client.within(timeout_s).settings.put(_KEY, value)

    def watch(self) -> Iterator[str]:
        client = self.clients.enter_context(self._connect(*NODES))
        return (change.value.value for change in client.watch(f"settings/{_KEY}"))

    def hold_lock(self, node: str) -> Callable[[], bool]:
        lock = self.clients.enter_context(self._connect(node)).lock(node, ttl_s=_LOCK_TTL_S)
        return lambda: not lock.is_held

    def slow_down_disk(self, node: str, sync_s: float) -> None:
        self._cluster.disks.set(node, sync_s)

    def _connect(self, *nodes: str, fail_fast: bool = False) -> Client:
        urls = self._cluster.urls(*nodes)
        ca_file = self._cluster.ca_file
        return Client(urls, token=self._token, ca_file=ca_file, fail_fast=fail_fast)


class HeroctlServices(HeroctlServers):
    """A `Target` of services that each embed a node, and hold a lock themselves."""

    cluster_class = EmulatedServices
    _cluster: EmulatedServices

    def hold_lock(self, node: str) -> Callable[[], bool]:
        wait(lambda: self._cluster.count_reports(node, LOCK_HELD))
        return lambda: self._cluster.count_reports(node, LOCK_LOST) > 0

    def _connect(self, *nodes: str, fail_fast: bool = False) -> Client:
        sockets = [f"unix:{self._cluster.nodes[node].socket}" for node in nodes]
        return Client(sockets, fail_fast=fail_fast)


class EtcdServers:
    """A `Target` of etcd processes. Watches and locks use its Go client, through etcdctl."""

    def __init__(self, stack: ExitStack) -> None:
        directory = tempfile.TemporaryDirectory(prefix="etcd-bench-", dir="/dev/shm")
        self.clients = ExitStack()
        self.network = network = stack.enter_context(EmulatedNetwork([*NODES, CLIENT]))
        machines = {
            node: etcd.Member(f"{ip}:{API_PORT}", f"{ip}:{RAFT_PORT}", network.command_prefix(node))
            for node, ip in network.ips.items()
            if node != CLIENT
        }
        path = Path(stack.enter_context(directory))
        self._cluster = cluster = etcd.Etcd(path, len(NODES), tls=True, machines=machines)
        stack.callback(cluster.stop)
        stack.callback(cluster.check_running)
        cluster.start()
        with network.enter(CLIENT):
            cluster.wait()
            self._names = {cluster.connect(n).status()["header"]["member_id"]: n for n in NODES}

    def find_leader(self, node: str) -> str | None:
        with closing(self._cluster.connect(node)) as connection:
            return self._names.get(connection.status().get("leader"))

    def read_term(self, node: str) -> int:
        with closing(self._cluster.connect(node)) as connection:
            return int(connection.status()["raftTerm"])

    def write(self, node: str, value: str, timeout_s: float) -> None:
        with closing(self._cluster.connect(node, timeout_s)) as connection:
            connection.put(_KEY, value.encode())

    def watch(self) -> Iterator[str]:
        _, lines = self._start_etcdctl(NODES, "watch", _KEY)
        return map(str.strip, lines)

    def hold_lock(self, node: str) -> Callable[[], bool]:
        process, lines = self._start_etcdctl((node,), "lock", f"--ttl={_LOCK_TTL_S}", node)
        if not (line := next(lines)).startswith(f"{node}/"):
            raise RuntimeError(f"etcdctl did not acquire the lock: {line}")
        return lambda: process.poll() is not None

    def slow_down_disk(self, node: str, sync_s: float) -> None:
        # Go programs make their system calls directly, so a preloaded library has no effect.
        _, lines = self._start_process(
            *("strace", "--follow-forks", "--output=/dev/null", "--trace=fsync,fdatasync"),
            f"--inject=fsync,fdatasync:delay_enter={round(sync_s * 1e6)}",
            f"--attach={self._cluster.process_ids()[node]}",
        )
        if "attached" not in (line := next(lines)):
            raise RuntimeError(f"cannot slow down etcd's disk: {line}")

    def _start_etcdctl(
        self, nodes: tuple[str, ...], *arguments: str
    ) -> tuple[subprocess.Popen[str], Iterator[str]]:
        urls = ",".join(f"https://{self._cluster.members[node].client}" for node in nodes)
        options = f"--endpoints={urls}", f"--cacert={self._cluster.ca_file}"
        return self._start_process(str(etcd.program("etcdctl")), *options, *arguments)

    def _start_process(self, *command: str) -> tuple[subprocess.Popen[str], Iterator[str]]:
        """Return a process that ends with `clients`, and the lines of its output."""
        process = subprocess.Popen(
            command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )
        self.clients.callback(process.wait)
        self.clients.callback(process.kill)
        assert process.stdout is not None
        return process, process.stdout
