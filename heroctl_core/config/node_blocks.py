"""The blocks of server.yaml that say how a node runs: its name, addresses, TLS, limits and log."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Final

from .. import limits
from ..base.addresses import API_PORT
from ..base.deferred import dataclass
from ..base.text import check_name
from .checks import check_address, check_host
from .options import option
from .socket_path import DEFAULT_DATA_DIR

RAFT_PORT: Final = 7101
# The allowed range. Below it, a busy machine is mistaken for a dead one.
ELECTION_TIMEOUT_MS: Final = (100, 60_000)
# The allowed range. A smaller number was probably meant as megabytes.
STATE_BYTES: Final = (65_536, limits.STATE_BYTES)


@dataclass(frozen=True, slots=True)
class Cluster:
    """The `cluster:` block: the cluster name and the number of nodes that bootstrap it."""

    name: str = option(
        "heroctl",
        "The name of the cluster. Operators type it to confirm a restore.",
        check=check_name,
    )
    bootstrap_expect: int | None = option(
        None,
        "The number of nodes that must reach each other at first start before they form a cluster. "
        "With 0, this node never forms one: it only joins or restores a cluster.",
        example="3",
        computed="this node and all of `raft.peers`",
        bounds=(0, 9),
    )
    shared: bool = option(
        False,
        "If true, `backup` and `alerts` come from the cluster's shared configuration. Settings in "
        "this file take precedence, and `backup.enabled` or `backup.storage` replaces the whole "
        "shared block. See `heroctl config share`.",
    )
    recover: bool = option(
        False,
        "If true, empty nodes restore the latest backup without an operator, once the "
        "old cluster has said that it stopped, or has been silent for 90 seconds. It needs "
        "continuous backup in this file.",
    )


@dataclass(frozen=True, slots=True)
class Node:
    """The `node:` block: this node's name and data directory."""

    name: str = option(
        "node-1",
        "The name of this node, unique in the cluster.",
        example="n1",
        computed="the short host name, or `HOST-PORT` if `raft.peers` is a list",
        check=check_name,
    )
    data_dir: Path = option(
        DEFAULT_DATA_DIR,
        "The directory for the Raft log, Raft snapshots, local backups and safety copies. It must "
        "be on a local disk.",
    )


@dataclass(frozen=True, slots=True)
class Raft:
    """The `raft:` block. `peers` maps the name of each other node to its address."""

    listen: str = option(
        f"127.0.0.1:{RAFT_PORT}",
        "The HOST:PORT on which this node listens for its peers. Without `tls`, it must be a "
        "loopback address.",
        check=check_address,
    )
    advertise: str | None = option(
        None,
        "The HOST:PORT that peers use to reach this node.",
        example="10.0.0.1:7101",
        computed="this node's entry in `raft.peers`, otherwise `raft.listen`",
        check=check_address,
    )
    peers: Mapping[str, str] = option(
        dict,
        "The Raft address of each node, by node name. It may include this node, so that every "
        "node can use the same value. It may also be a list of addresses, exactly one of which is "
        "this node: `raft.advertise`, `raft.listen`, or the one with this machine's host name.",
        example="{n1: 10.0.0.1:7101, n2: 10.0.0.2:7101, n3: 10.0.0.3:7101}",
        accepts_list=True,
        check=check_address,
    )
    election_timeout_ms: int = option(
        1000,
        "The time in milliseconds without contact from the leader after which a new one is "
        "elected.",
        bounds=ELECTION_TIMEOUT_MS,
    )

    @property
    def advertised(self) -> str:
        """The address that peers use to reach this node."""
        return self.advertise or self.listen


@dataclass(frozen=True, slots=True)
class Api:
    """The `api:` block: client listeners. `Config.socket_path` gives the default socket."""

    listen: str = option(
        f"127.0.0.1:{API_PORT}",
        "The HOST:PORT on which this node serves clients. Without `tls`, it must be a loopback "
        "address.",
        check=check_address,
    )
    socket: Path | None = option(
        None,
        "The path of the Unix socket, which root and the server's user can use without a token.",
        example="/run/heroctl/heroctl.sock",
        computed="`heroctl.sock` in `/run/heroctl` if that directory exists and `node.data_dir` "
        "has its default, otherwise in `node.data_dir`",
    )
    metrics_require_token: bool = option(
        True,
        "If true, `/metrics` requires a token and shows only the series that the token may see. "
        "If false, anyone who reaches the API can read the names of jobs, tasks and destinations.",
    )


@dataclass(frozen=True, slots=True)
class Tls:
    """The `tls:` block: certificates for peers and clients. Set `auto`, or all three files."""

    ca_file: Path | None = option(
        None,
        "The file with one or more trusted CA certificates. With `tls.auto`, it is optional and "
        "they are trusted in addition to the derived CA.",
        example="/etc/heroctl/ca.crt",
    )
    cert_file: Path | None = option(
        None,
        "This node's certificate, as created by `heroctl tls issue`. It must name this node.",
        example="/etc/heroctl/n1.crt",
    )
    key_file: Path | None = option(
        None,
        "The private key of `tls.cert_file`. The file must have mode 600.",
        example="/etc/heroctl/n1.key",
    )
    auto: bool = option(
        False,
        "If true, the CA and this node's certificate are derived from the cluster key. Anyone who "
        "has that key and can reach the Raft port then controls the cluster.",
        example="true",
        reloads=False,
    )
    names: tuple[str, ...] = option(
        (),
        "More host names and IP addresses for the certificate of `tls.auto`. It always names the "
        "node's configured addresses, its host name and the loopback addresses.",
        example="[heroctl.example.org]",
        check=check_host,
    )


@dataclass(frozen=True, slots=True)
class Secrets:
    """The `secrets:` block: the key file that protects stored secrets.

    If it is not set, the first backup key is used.
    """

    key_file: Path | None = option(
        None,
        "A separate secrets key, which protects stored secrets and authenticates members in place "
        "of the cluster key. Every node needs the same one.",
        example="/etc/heroctl/secrets.key",
        computed="the first `backup.encryption_key_file`",
    )


@dataclass(frozen=True, slots=True)
class Limits:
    """The `limits:` block: limits that may differ between nodes.

    Each applies before a write enters the log. The limits that decide how a log entry is applied
    (limits.py) are the same everywhere and cannot be configured.
    """

    api_body_bytes: int = option(
        limits.API_BODY_BYTES,
        "The maximum size of a JSON request body, in bytes.",
        bounds=(65_536, 16_777_216),
    )
    api_threads: int = option(
        16, "The number of threads that handle API requests concurrently.", bounds=(2, 256)
    )
    api_connections: int = option(
        limits.API_CONNECTIONS,
        "The maximum number of client connections. At the limit, an idle connection is closed; if "
        "none is idle, the new connection is rejected.",
        bounds=(16, 100_000),
    )
    api_requests_per_s: int = option(
        limits.API_REQUESTS_PER_S,
        "The rate limit for each token, in requests per second.",
        bounds=(1, 1_000_000),
    )
    api_strangers_per_s: int = option(
        limits.API_UNAUTHENTICATED_PER_S,
        "The rate limit for requests without a valid token, in requests per second for each "
        "client address.",
        bounds=(1, 1_000_000),
    )
    node_silence_s: int = option(
        60,
        "The time in seconds without a heartbeat after which a machine in the node catalog is "
        "marked as lost. The leader's value applies.",
        bounds=(1, 86_400),
    )
    state_bytes: int | None = option(
        None,
        "The size of the state, in bytes, from which this node refuses writes that grow it. Set "
        "the same value on every node.",
        example="400000000",
        computed="2 GiB, which is also the maximum",
        bounds=STATE_BYTES,
    )


@dataclass(frozen=True, slots=True)
class Log:
    """The `log:` block: the level and format of the server log."""

    level: str = option(
        "info", "The lowest severity that is logged.", choices=("debug", "info", "warning", "error")
    )
    format: str = option(
        "text", "The format of log lines: plain text or JSON.", choices=("text", "json")
    )
    requests: bool = option(
        False, "Whether to log every API request, including successful ones, whatever the level."
    )
