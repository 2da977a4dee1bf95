"""Run a cluster of real node processes locally, for `heroctl dev`, scripts and tests.

One directory holds the cluster key, the token, and each node's server.yaml, data directory and log.
An existing directory is reused with the same addresses.
"""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, Self, TypeVar

from heroctl_core import Client
from heroctl_core.base import portable
from heroctl_core.base.files.atomic import create_directory, write_atomic
from heroctl_core.base.local_ports import find_free_ports, is_port_free
from heroctl_core.client.typed_api import TypedApi
from heroctl_core.config.documents import read_documents, read_text_file
from heroctl_core.config.yaml_text import dump
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.crypto.pki import CA_CERTIFICATE, create_ca, issue_certificate
from heroctl_core.errors import Conflict, HeroctlError, NodeFault, UsageError

if TYPE_CHECKING:
    from heroctl_core.responses.cluster import StatusJson

T = TypeVar("T")

READY_TIMEOUT_S: Final = 120.0  # A busy machine may need a minute to start three nodes.
STOP_TIMEOUT_S: Final = 60.0
_FIRST_TOKEN: Final = "operator"  # noqa: S105 - this is its name
_POLL_S: Final = 0.02
_LOG_LINES: Final = 15


@dataclass(slots=True)
class LocalNode:
    """One node of a local cluster: its directory, its addresses and its process."""

    name: str
    directory: Path
    api: str
    raft: str
    process: subprocess.Popen[bytes] | None = field(default=None, repr=False)
    env: dict[str, str] = field(default_factory=dict)  # Added to this process's environment.
    # A command prefix, such as `ip netns exec NAME`.
    command_prefix: list[str] = field(default_factory=list)

    @property
    def config_file(self) -> Path:
        """The path of the node's server.yaml."""
        return self.directory / "server.yaml"

    def read_config(self) -> dict[str, Any]:
        (document,) = read_documents(read_text_file(self.config_file), name=str(self.config_file))
        assert isinstance(document.value, dict)
        return document.value

    def write_config(self, config: dict[str, Any]) -> None:
        """Replace the node's server.yaml atomically."""
        write_atomic(self.config_file, dump(config).encode())

    @property
    def data_dir(self) -> Path:
        """The node's data directory. Deleting it simulates the loss of the disk."""
        return self.directory / "data"

    @property
    def log_file(self) -> Path:
        """The file that collects the node's output across restarts."""
        return self.directory / "server.log"

    @property
    def socket(self) -> Path:
        """The path of the node's Unix socket, which requires no token."""
        return self.directory / "heroctl.sock"

    @property
    def is_running(self) -> bool:
        """Whether the node's process has been started and has not exited."""
        return self.process is not None and self.process.poll() is None

    def client(self, *, timeout_s: float = 10.0) -> Client:
        """Return a client that connects over the Unix socket with operator permissions."""
        return Client([f"unix:{self.socket}"], fail_fast=True).within(timeout_s)


class LocalCluster:
    """A cluster whose nodes run as local processes on the loopback interface.

    It is not thread-safe. `close()` stops all running nodes.
    """

    def __init__(
        self,
        directory: Path,
        *,
        size: int = 3,
        name: str = "local",
        ports: Iterable[int] | None = None,
        election_timeout_ms: int = 1000,
        map_peer_addresses: Callable[[Mapping[str, str]], Mapping[str, str]] = dict,
        tls: bool = False,
        blocks: Mapping[str, Mapping[str, object]] | None = None,
    ) -> None:
        """Create or reopen the cluster's directory, without starting any node.

        Args:
            directory: The directory that holds all files of the cluster.
            size: The number of nodes.
            name: The cluster name.
            ports: Preferred ports, two per node. Others are chosen unless all are free.
            election_timeout_ms: The Raft election timeout.
            map_peer_addresses: Maps the nodes' Raft addresses to the addresses that their peers
                dial, for example those of proxies.
            tls: Whether to use TLS, with certificates from a CA in `tls_dir`.
            blocks: Additional sections of server.yaml. If None, existing files are left unchanged,
                which preserves manual edits.
        """
        self.directory = directory.resolve()
        self.name = name
        create_directory(directory)
        if not self.key_file.exists():
            generate_key_file(self.key_file)
        layout_file = self.directory / "cluster.json"
        if not layout_file.exists():
            nodes = _assign_node_addresses(size, ports)
            write_atomic(layout_file, json.dumps({"name": name, "nodes": nodes}, indent=2).encode())
        layout = json.loads(layout_file.read_bytes())
        if len(layout["nodes"]) != size:
            raise UsageError(
                f"cannot reuse the cluster directory: {self.directory} has "
                f"{len(layout['nodes'])} nodes, not {size}"
            )
        self.nodes = {
            node["name"]: LocalNode(
                node["name"], self.directory / node["name"], node["api"], node["raft"]
            )
            for node in layout["nodes"]
        }
        self._peer_addresses = map_peer_addresses(
            {node.name: node.raft for node in self.nodes.values()}
        )
        self._tls = tls
        self._blocks = blocks or {}
        if tls and not (self.tls_dir / CA_CERTIFICATE).exists():
            create_ca(self.tls_dir, name)
        for node in self.nodes.values():
            if blocks is not None or not node.config_file.exists():
                self._write_node_config(node, election_timeout_ms)

    @property
    def key_file(self) -> Path:
        """The key that encrypts the cluster's snapshots and wraps its keyring."""
        return self.directory / "backup.key"

    @property
    def tls_dir(self) -> Path:
        """The directory that holds the CA and the node certificates if TLS is enabled."""
        return self.directory / "tls"

    @property
    def token_file(self) -> Path:
        """The path of the operator token, which `make_token()` creates."""
        return self.directory / "token"

    def start(self, *names: str, bootstrap: bool = False) -> None:
        """Start the named nodes (default: all) without waiting until they are ready."""
        for node in self._select_nodes(names):
            if node.is_running:
                continue
            arguments = ["server", "--config", str(node.config_file)]
            node.process = self._spawn_process(
                node, [*arguments, *(["--bootstrap"] if bootstrap else [])]
            )

    def kill(self, *names: str) -> None:
        """Kill the named nodes (default: all) with SIGKILL, to simulate a power failure."""
        processes = [node.process for node in self._select_nodes(names) if node.process is not None]
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()
        for node in self._select_nodes(names):
            node.process = None

    def stop(self, *names: str, timeout_s: float = STOP_TIMEOUT_S) -> dict[str, int]:
        """Stop the named nodes (default: all) with SIGTERM and return their exit codes.

        Raises:
            NodeFault: A node did not exit within `timeout_s`, so the nodes were killed.
        """
        processes = {
            node.name: node.process
            for node in self._select_nodes(names)
            if node.process is not None
        }
        for process in processes.values():
            process.send_signal(signal.SIGTERM)
        deadline = time.monotonic() + timeout_s
        codes: dict[str, int] = {}
        for name, process in processes.items():
            try:
                codes[name] = process.wait(max(0.0, deadline - time.monotonic()))
            except subprocess.TimeoutExpired as error:
                self.kill(*processes)
                raise NodeFault(
                    f"{name} did not stop within {timeout_s} s: {self.read_log_tail(name)}"
                ) from error
            self.nodes[name].process = None
        return codes

    def destroy(self, name: str) -> None:
        """Delete a stopped node's data directory, to simulate a disk failure."""
        node = self.nodes[name]
        if node.is_running:
            raise UsageError(f"cannot delete the data directory: {name} is running")
        shutil.rmtree(node.data_dir, ignore_errors=True)

    def wait_ready(self, *names: str, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Wait until the named nodes accept writes, or by default `wait_for_all_voters`."""
        if not names:
            self.wait_for_all_voters(timeout_s=timeout_s)
        for node in (self.nodes[name] for name in names):
            self.wait(
                lambda node=node: self._is_node_ready(node),  # type: ignore[misc]
                f"{node.name} is ready",
                timeout_s=timeout_s,
            )

    def wait_for_all_voters(self, *, timeout_s: float = READY_TIMEOUT_S) -> None:
        """Wait until all nodes accept writes, follow one leader, and are connected voters."""
        self.wait_ready(*self.nodes, timeout_s=timeout_s)

        def is_complete() -> bool:
            statuses = [self.status(name) for name in self.nodes]
            return is_settled(statuses, voter_count=len(statuses))

        self.wait(is_complete, "all nodes are connected voters", timeout_s=timeout_s)

    def wait_leader(self) -> str:
        """Wait until all running nodes agree on a running leader, and return its name."""

        def find_agreed_leader() -> str | None:
            running = {name for name, node in self.nodes.items() if node.is_running}
            leaders = {self.status(name)["leader"] for name in running}
            return leaders.pop() if len(leaders) == 1 and leaders <= running else None

        return self.wait(find_agreed_leader, "all nodes agree on a leader")

    def wait(
        self,
        condition: Callable[[], T | None],
        description: str,
        *,
        timeout_s: float = READY_TIMEOUT_S,
    ) -> T:
        """Poll `condition` until it returns a truthy value, and return that value.

        A HeroctlError from `condition` counts as not ready yet, because a node that has just lost
        its leader raises one.

        Raises:
            NodeFault: The timeout expired, or a node exited unexpectedly.
        """
        deadline = time.monotonic() + timeout_s
        last_error = "not yet"
        while time.monotonic() < deadline:
            self._check_nodes_alive()
            try:
                if result := condition():
                    return result
            except HeroctlError as error:
                last_error = error.message
            time.sleep(_POLL_S)
        raise NodeFault(f"timed out after {timeout_s} s waiting until {description}: {last_error}")

    def status(self, name: str) -> StatusJson:
        with self.nodes[name].client() as client:
            return TypedApi(client).get_status()

    def make_token(self) -> Path:
        """Create the operator token if it does not exist yet, and return its path."""
        if not self.token_file.exists():
            with next(iter(self.nodes.values())).client() as client:
                api = TypedApi(client)
                try:
                    token = api.bootstrap_acl()["token"]
                except Conflict:  # An interrupted run has created the token, but not its file.
                    token = api.replace_token(_FIRST_TOKEN, {}, None)["token"]
            write_atomic(self.token_file, token.encode() + b"\n")
        return self.token_file

    def read_log_tail(self, name: str) -> str:
        try:
            lines = self.nodes[name].log_file.read_text(errors="replace").splitlines()
        except FileNotFoundError:
            return "no log"
        return "\n".join(lines[-_LOG_LINES:])

    def close(self) -> None:
        self.stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _spawn_process(self, node: LocalNode, arguments: list[str]) -> subprocess.Popen[bytes]:
        """Start `heroctl` with `arguments` as the process of `node`."""
        command = [sys.executable, "-m", "heroctl_cli", *arguments]
        with node.log_file.open("ab") as log:
            return subprocess.Popen(
                [*build_exit_with_parent_command(), *node.command_prefix, *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=node.directory,
                env=os.environ | node.env,
                # Only this process receives Ctrl-C, so it can stop the nodes cleanly.
                start_new_session=True,
            )

    def _select_nodes(self, names: tuple[str, ...]) -> list[LocalNode]:
        return [self.nodes[name] for name in names or self.nodes]

    def _check_nodes_alive(self) -> None:
        for node in self.nodes.values():
            if node.process is not None and node.process.poll() is not None:
                raise NodeFault(
                    f"{node.name} exited with code {node.process.returncode}:\n"
                    f"{self.read_log_tail(node.name)}"
                )

    def _is_node_ready(self, node: LocalNode) -> bool:
        with node.client() as client:
            client.get("/readyz")
        return True

    def _write_node_config(self, node: LocalNode, election_timeout_ms: int) -> None:
        """Write the node's server.yaml."""
        create_directory(node.directory)
        config = {
            "cluster": {"name": self.name, "bootstrap_expect": len(self.nodes)},
            "node": {"name": node.name, "data_dir": str(node.data_dir)},
            "raft": {
                "listen": node.raft,
                "peers": dict(self._peer_addresses),
                "election_timeout_ms": election_timeout_ms,
            },
            "api": {"listen": node.api, "socket": str(node.socket)},
            **self._blocks,
            "backup": {
                **self._blocks.get("backup", {}),
                "encryption_key_file": str(self.key_file),
            },
        }
        if self._tls:
            config["tls"] = self._prepare_tls_config(node)
        node.write_config(config)

    def _prepare_tls_config(self, node: LocalNode) -> dict[str, str]:
        """Return the node's `tls` section, issuing its certificate if it has none yet."""
        if not (self.tls_dir / f"{node.name}.crt").exists():
            issue_certificate(
                self.tls_dir, node.name, addresses=[node.api.rpartition(":")[0], "localhost"]
            )
        return {
            "ca_file": str(self.tls_dir / CA_CERTIFICATE),
            "cert_file": str(self.tls_dir / f"{node.name}.crt"),
            "key_file": str(self.tls_dir / f"{node.name}.key"),
        }


def is_settled(statuses: Sequence[StatusJson], *, voter_count: int) -> bool:
    """Check whether the nodes are ready, agree on a leader, and see each other as connected voters.

    Members are compared by id, because a node that rejoins keeps its name.
    """
    member_ids = {status["member_id"] for status in statuses}
    for status in statuses:
        voters = {m["member_id"]: m["is_connected"] for m in status["members"] if m["voter"]}
        sees_all = len(voters) == voter_count and all(map(voters.get, member_ids))
        if not (status["is_ready"] and sees_all):
            return False
    return len({status["leader"] for status in statuses}) == 1


def _assign_node_addresses(size: int, ports: Iterable[int] | None) -> list[dict[str, str]]:
    """Assign a name and addresses to each node, using `ports` if all of them are free."""
    chosen = list(ports or ())[: 2 * size]
    if (
        len(chosen) < 2 * size
        or not all(map(is_port_free, chosen))
        or not portable.try_claim_port_range(chosen[0])
    ):
        chosen = find_free_ports(2 * size)
    return [
        {"name": f"node-{i + 1}", "api": f"127.0.0.1:{api}", "raft": f"127.0.0.1:{raft}"}
        for i, (api, raft) in enumerate(zip(chosen[::2], chosen[1::2], strict=True))
    ]


def build_exit_with_parent_command() -> list[str]:
    """Return a command prefix that stops a node when this process dies, if available."""
    setpriv = shutil.which("setpriv")
    return [setpriv, "--pdeathsig", "TERM", "--"] if setpriv and os.name == "posix" else []
