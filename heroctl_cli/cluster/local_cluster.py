"""Real nodes as processes of this machine: for `heroctl dev`, scripts/run and the tests.

One folder holds everything: the backup key, the token, and for each node its server.yaml, its data
folder and its log. A folder that has been used before is used again, with the same addresses.
"""

from __future__ import annotations

import itertools
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Self, TypeVar

from heroctl_core.base.files import write_atomic
from heroctl_core.client.http_client import Client
from heroctl_core.config.documents import read_documents, text_of
from heroctl_core.config.yaml_text import dump
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.crypto.pki import CA_CERTIFICATE, issue, make_authority
from heroctl_core.errors import HeroctlError, NodeFault, UsageError

T = TypeVar("T")

READY_S: Final = 120.0  # a busy machine may need a minute for three nodes
STOP_S: Final = 60.0
_POLL_S: Final = 0.02
# Below the range from which the kernel takes the ports of outgoing connections: a node that comes
# back after a while must find its own ports free.
_PORTS: Final = range(20_000, 32_000)
_PORTS_PER_PROCESS: Final = 100
_LOG_LINES: Final = 15


@dataclass(slots=True)
class LocalNode:
    """One node: where it is, and its process while it runs."""

    name: str
    folder: Path
    api: str
    raft: str
    process: subprocess.Popen[bytes] | None = field(default=None, repr=False)
    env: dict[str, str] = field(default_factory=dict)  # on top of ours
    inside: list[str] = field(default_factory=list)  # a command in front, as `ip netns exec NAME`

    @property
    def config_file(self) -> Path:
        """Its server.yaml."""
        return self.folder / "server.yaml"

    def read_config(self) -> dict[str, Any]:
        """What its server.yaml says."""
        (found,) = read_documents(text_of(self.config_file), name=str(self.config_file))
        assert isinstance(found.value, dict)
        return found.value

    def write_config(self, config: dict[str, Any]) -> None:
        """Puts a server.yaml in place of the one that is there."""
        write_atomic(self.config_file, dump(config).encode())

    @property
    def data_dir(self) -> Path:
        """Its data folder; delete it, and the node has lost its disk."""
        return self.folder / "data"

    @property
    def log_file(self) -> Path:
        """What it wrote to stderr, over all its starts."""
        return self.folder / "server.log"

    @property
    def socket(self) -> Path:
        """Its unix socket, over which no token is needed."""
        return self.folder / "heroctl.sock"

    @property
    def is_running(self) -> bool:
        """True from start to the end of the process, whoever ends it."""
        return self.process is not None and self.process.poll() is None

    def client(self, *, timeout_s: float = 10.0) -> Client:
        """A client over the unix socket: operator, without a token."""
        return Client(f"unix:{self.socket}", timeout_s=timeout_s)


class LocalCluster:
    """Nodes of one cluster, all on loopback. Used from one thread; close() stops what runs."""

    def __init__(
        self,
        folder: Path,
        *,
        size: int = 3,
        name: str = "local",
        machines: str = "node",
        ports: Iterable[int] | None = None,
        election_timeout_ms: int = 1000,
        dialed_at: Callable[[Mapping[str, str]], Mapping[str, str]] = dict,
        tls: bool = False,
        blocks: Mapping[str, Mapping[str, object]] | None = None,
    ) -> None:
        """`machines`: what the names of the nodes begin with, in a new folder. `dialed_at`: where
        the others reach the Raft address of each node; a proxy's address.
        `tls`: the nodes talk over TLS, with certificates of an authority in `folder`/tls. `blocks`:
        more of server.yaml; without them one that exists stays as somebody edited it."""
        self.folder = folder.resolve()
        self.name = name
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        if not self.key_file.exists():
            generate_key_file(self.key_file)
        plan = self.folder / "cluster.json"
        if not plan.exists():
            nodes = _addresses(machines, size, ports)
            write_atomic(plan, json.dumps({"name": name, "nodes": nodes}, indent=2).encode())
        told = json.loads(plan.read_bytes())
        if len(told["nodes"]) != size:
            raise UsageError(f"{self.folder} has {len(told['nodes'])} nodes, not {size}")
        self.nodes = {
            node["name"]: LocalNode(
                node["name"], self.folder / node["name"], node["api"], node["raft"]
            )
            for node in told["nodes"]
        }
        self._dialed = dialed_at({node.name: node.raft for node in self.nodes.values()})
        self._tls = tls
        self._blocks = blocks or {}
        if tls and not (self.tls_dir / CA_CERTIFICATE).exists():
            make_authority(self.tls_dir, name)
        for node in self.nodes.values():
            if blocks is not None or not node.config_file.exists():
                self._configure(node, election_timeout_ms)

    @property
    def key_file(self) -> Path:
        """The key that encrypts the cluster's snapshots and wraps its keyring."""
        return self.folder / "backup.key"

    @property
    def tls_dir(self) -> Path:
        """The authority and the certificates of the nodes, with TLS."""
        return self.folder / "tls"

    @property
    def token_file(self) -> Path:
        """The operator's token, once make_token() has made it."""
        return self.folder / "token"

    def start(self, *names: str, bootstrap: bool = False) -> None:
        """Starts the named nodes, or all; does not wait until they are ready."""
        for node in self._named(names):
            if node.is_running:
                continue
            words = ["server", "--config", str(node.config_file)]
            node.process = self._begin(node, [*words, *(["--bootstrap"] if bootstrap else [])])

    def kill(self, *names: str) -> None:
        """SIGKILL to the named nodes, or all: as when the power goes."""
        processes = [node.process for node in self._named(names) if node.process is not None]
        for process in processes:
            process.kill()
        for process in processes:
            process.wait()
        for node in self._named(names):
            node.process = None

    def stop(self, *names: str, timeout_s: float = STOP_S) -> dict[str, int]:
        """SIGTERM to the named nodes, or all; the exit code of each. One that does not end in time
        is killed, and NodeFault says so."""
        processes = {
            node.name: node.process for node in self._named(names) if node.process is not None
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
                    f"{name} did not stop within {timeout_s} s: {self.log_tail(name)}"
                ) from error
            self.nodes[name].process = None
        return codes

    def destroy(self, name: str) -> None:
        """Deletes the data folder of a node that does not run: its disk died."""
        node = self.nodes[name]
        if node.is_running:
            raise UsageError(f"{name} is running")
        shutil.rmtree(node.data_dir, ignore_errors=True)

    def wait_ready(self, *names: str, timeout_s: float = READY_S) -> None:
        """Waits until each named node, or all, can take writes."""
        for node in self._named(names):
            self.wait(
                lambda node=node: self._is_ready(node),  # type: ignore[misc]
                f"{node.name} is ready",
                timeout_s=timeout_s,
            )

    def wait_whole(self) -> None:
        """Waits until every node takes writes and sees all of them as connected voters."""
        self.wait_ready()
        for name in self.nodes:
            self.wait(lambda name=name: self._is_whole(name), f"{name} sees all as voters")  # type: ignore[misc]

    def wait_leader(self) -> str:
        """The node that leads, once every node that runs says so: after a kill another one."""

        def known() -> str | None:
            running = {name for name, node in self.nodes.items() if node.is_running}
            told = {self.status(name)["leader"] for name in running}
            return told.pop() if len(told) == 1 and told <= running else None

        return self.wait(known, "all know the same leader")

    def wait(
        self, condition: Callable[[], T | None], what: str, *, timeout_s: float = READY_S
    ) -> T:
        """The first result of `condition` that counts as true; NodeFault when time is up or a node
        has ended that nobody stopped. What a HeroctlError stops counts as not yet: a node that has
        just lost its leader gives one."""
        deadline = time.monotonic() + timeout_s
        last = "not yet"
        while time.monotonic() < deadline:
            self._check_alive()
            try:
                if result := condition():
                    return result
            except HeroctlError as error:
                last = error.message
            time.sleep(_POLL_S)
        raise NodeFault(f"waited {timeout_s} s until {what}: {last}")

    def status(self, name: str) -> dict[str, Any]:
        """What the node says about itself and the cluster."""
        with self.nodes[name].client() as client:
            return dict(client.get("/v1/status").body)

    def make_token(self) -> Path:
        """The file of a token that may do everything; made the first time."""
        if not self.token_file.exists():
            with next(iter(self.nodes.values())).client() as client:
                token = client.write("POST", "/v1/acl/bootstrap", {}, retry=False).body["token"]
            write_atomic(self.token_file, token.encode() + b"\n")
        return self.token_file

    def log_tail(self, name: str) -> str:
        """The last lines that a node wrote."""
        try:
            lines = self.nodes[name].log_file.read_text(errors="replace").splitlines()
        except FileNotFoundError:
            return "no log"
        return "\n".join(lines[-_LOG_LINES:])

    def close(self) -> None:
        """Stops whatever still runs."""
        self.stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _begin(self, node: LocalNode, words: list[str]) -> subprocess.Popen[bytes]:
        """`heroctl` with these words, as the process of a node."""
        command = [sys.executable, "-m", "heroctl_cli", *words]
        with node.log_file.open("ab") as log:
            return subprocess.Popen(
                [*_dies_with_us(), *node.inside, *command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                cwd=node.folder,
                env=os.environ | node.env,
                start_new_session=True,  # Ctrl-C is for us: we stop the nodes in order
            )

    def _named(self, names: tuple[str, ...]) -> list[LocalNode]:
        return [self.nodes[name] for name in names or self.nodes]

    def _check_alive(self) -> None:
        for node in self.nodes.values():
            if node.process is not None and node.process.poll() is not None:
                raise NodeFault(
                    f"{node.name} ended with code {node.process.returncode}:\n"
                    f"{self.log_tail(node.name)}"
                )

    def _is_ready(self, node: LocalNode) -> bool:
        with node.client() as client:
            client.get("/readyz")
        return True

    def _is_whole(self, name: str) -> bool:
        status = self.status(name)
        voters = [member for member in status["members"] if member["role"] == "voter"]
        return status["mode"] == "NORMAL" and len(voters) == len(self.nodes)

    def _configure(self, node: LocalNode, election_timeout_ms: int) -> None:
        """Writes its server.yaml."""
        node.folder.mkdir(exist_ok=True, mode=0o700)
        config = {
            "cluster": {"name": self.name, "bootstrap_expect": len(self.nodes)},
            "node": {"name": node.name, "data_dir": str(node.data_dir)},
            "raft": {
                "listen": node.raft,
                "peers": dict(self._dialed),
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
            config["tls"] = self._certificate(node)
        node.write_config(config)

    def _certificate(self, node: LocalNode) -> dict[str, str]:
        """The tls block of a node, whose certificate is made the first time."""
        if not (self.tls_dir / f"{node.name}.crt").exists():
            issue(self.tls_dir, node.name, addresses=[node.api.rpartition(":")[0], "localhost"])
        return {
            "ca_file": str(self.tls_dir / CA_CERTIFICATE),
            "cert_file": str(self.tls_dir / f"{node.name}.crt"),
            "key_file": str(self.tls_dir / f"{node.name}.key"),
        }


def free_ports(count: int) -> list[int]:
    """Ports of 127.0.0.1 where nobody listens now. No other process is given the same ones while
    this one lives, so a node may stop and come back."""
    found: list[int] = []
    while len(found) < count:
        port = next(_OWN_PORTS)
        if _is_free(port):
            found.append(port)
    return found


def _own_ports() -> Iterator[int]:
    """The ports of one slice, again and again."""
    for first in _PORTS[::_PORTS_PER_PROCESS]:
        if _claim(first):
            yield from itertools.cycle(range(first, first + _PORTS_PER_PROCESS))
    most = len(_PORTS) // _PORTS_PER_PROCESS
    raise UsageError(f"{most} processes of this machine have local clusters")


_OWN_PORTS: Final = _own_ports()


def _claim(first: int) -> bool:
    """Whether the ports that begin there are this process's from now to its end. A name without a
    file keeps the others away, also while no node listens."""
    with socket.socket(socket.AF_UNIX) as claim:
        try:
            claim.bind(f"\0heroctl ports {first}")
        except OSError:
            return False
        claim.detach()
    return True


def _addresses(machines: str, size: int, ports: Iterable[int] | None) -> list[dict[str, str]]:
    """Name and addresses of each node: from `ports` where all of them are free."""
    wanted = list(ports or ())[: 2 * size]
    if len(wanted) < 2 * size or not all(map(_is_free, wanted)) or not _claim(wanted[0]):
        wanted = free_ports(2 * size)
    return [
        {"name": f"{machines}-{i + 1}", "api": f"127.0.0.1:{api}", "raft": f"127.0.0.1:{raft}"}
        for i, (api, raft) in enumerate(zip(wanted[::2], wanted[1::2], strict=True))
    ]


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def _dies_with_us() -> list[str]:
    """A command in front that ends the node when we are killed, where the system has one."""
    setpriv = shutil.which("setpriv")
    return [setpriv, "--pdeathsig", "TERM", "--"] if setpriv and os.name == "posix" else []
