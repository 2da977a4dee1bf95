"""The validated contents of server.yaml, as frozen dataclasses.

This module must not depend on YAML, files or the environment. An embedded node builds these values
directly and imports none of the libraries that config/load.py needs. config/keys.py describes each
field.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from .. import limits
from ..base.addresses import API_PORT as API_PORT
from ..base.addresses import check_loopback as check_loopback
from ..base.addresses import split_address as split_address
from ..base.text import check_name
from ..errors import ConfigError

RAFT_PORT: Final = 7101
DEFAULT_CONFIG_FILE: Final = Path("/etc/heroctl/server.yaml")
DEFAULT_DATA_DIR: Final = Path("/var/lib/heroctl")
RUN_SOCKET: Final = Path("/run/heroctl/heroctl.sock")
SOCKET_NAME: Final = "heroctl.sock"
# The allowed range. Below it, a busy machine is mistaken for a dead one.
ELECTION_TIMEOUT_MS: Final = (100, 60_000)

TLS_RULE: Final = "any address with tls: ca_file, cert_file and key_file"


@dataclass(frozen=True, slots=True, repr=False)
class Secret:
    """A string that is hidden in reprs, messages and logs. `value` holds the text."""

    value: str

    def __repr__(self) -> str:
        return "Secret(hidden)"


@dataclass(frozen=True, slots=True)
class Cluster:
    """The `cluster:` block: the cluster name and the number of nodes that bootstrap it."""

    name: str = "heroctl"
    bootstrap_expect: int | None = None  # None means this node and all its peers.


@dataclass(frozen=True, slots=True)
class Node:
    """The `node:` block: this node's name and data directory."""

    name: str = "node-1"
    data_dir: Path = DEFAULT_DATA_DIR


@dataclass(frozen=True, slots=True)
class Raft:
    """The `raft:` block. `peers` maps the name of each other node to its address."""

    listen: str = f"127.0.0.1:{RAFT_PORT}"
    advertise: str | None = None  # None means the same as `listen`.
    peers: Mapping[str, str] = field(default_factory=dict)
    election_timeout_ms: int = 1000

    @property
    def advertised(self) -> str:
        """The address that peers use to reach this node."""
        return self.advertise or self.listen


@dataclass(frozen=True, slots=True)
class Api:
    """The `api:` block: client listeners. `Config.socket_path` gives the default socket."""

    listen: str = f"127.0.0.1:{API_PORT}"
    socket: Path | None = None
    metrics_require_token: bool = False


@dataclass(frozen=True, slots=True)
class Tls:
    """The `tls:` block: certificate files for peers and clients. Set all three or none."""

    ca_file: Path | None = None
    cert_file: Path | None = None
    key_file: Path | None = None


@dataclass(frozen=True, slots=True)
class Secrets:
    """The `secrets:` block: the key that wraps the keyring, or None for the first backup key."""

    key_file: Path | None = None


@dataclass(frozen=True, slots=True)
class Limits:
    """The `limits:` block: limits that may differ between nodes.

    Limits on the replicated state (limits.py) are the same everywhere and cannot be configured.
    """

    api_body_bytes: int = limits.API_BODY_BYTES
    api_threads: int = 16
    api_connections: int = limits.API_CONNECTIONS
    api_requests_per_s: int = limits.API_REQUESTS_PER_S
    api_strangers_per_s: int = limits.API_UNAUTHENTICATED_PER_S
    # A catalog node is marked as lost after this long without a heartbeat.
    node_silence_s: int = 60


@dataclass(frozen=True, slots=True)
class Log:
    """The `log:` block: the level and format of the server log."""

    level: str = "info"  # debug | info | warning | error
    format: str = "text"  # text | json


@dataclass(frozen=True, slots=True)
class Storage:
    """One entry of `backup.storage:`, a backup destination."""

    type: str  # s3 | local
    name: str
    bucket: str | None = None
    region: str | None = None
    prefix: str = ""
    access_key_id: str | None = None
    access_key_id_file: Path | None = None
    secret_access_key: Secret | None = None
    secret_access_key_file: Path | None = None
    endpoint_url: str | None = None
    ca_file: Path | None = None
    addressing_style: str = "auto"  # auto | path | virtual
    provider: str | None = None  # aws | r2 | b2 | wasabi | minio
    proxy_url: str | None = None
    timeout_s: int = 120  # This is an idle timeout. Buffers along the way can take long to drain.
    connections: int | None = None  # Connections per upload. None uses the provider's default.
    server_side_encryption: str | None = None  # AES256 | aws:kms
    kms_key_id: str | None = None
    path: Path | None = None  # The directory of a local destination.
    offsite: bool = False
    medium: str | None = None


@dataclass(frozen=True, slots=True)
class RestoreTest:
    """The `backup.test_restore:` block: scheduled restore tests."""

    enabled: bool = False
    schedule: str = "0 4 1 * *"
    target: str | None = None  # A name under `clusters:`, or None for a local scratch node.
    max_age_days: int | None = None  # None means two intervals of the schedule.


@dataclass(frozen=True, slots=True)
class Keep:
    """The `backup.keep:` block: snapshots kept in addition to those of `retention_days`.

    Attributes:
        daily: The number of days for which the last snapshot of each is kept.
        weekly: The number of weeks for which the last snapshot of each is kept.
        monthly: The number of months for which the last snapshot of each is kept.
        yearly: The number of years for which the last snapshot of each is kept.
    """

    daily: int = 0
    weekly: int = 0
    monthly: int = 0
    yearly: int = 0


@dataclass(frozen=True, slots=True)
class Continuous:
    """The `backup.continuous:` block: uploading changes between snapshots."""

    every_s: int = 60  # The longest that a change waits before it is uploaded.
    keep_days: int = 7  # The point-in-time recovery window.


@dataclass(frozen=True, slots=True)
class Backup:
    """The `backup:` block: schedule, destinations, encryption keys and retention."""

    enabled: bool = False
    schedule: str = "0 3 * * *"
    timezone: str = "UTC"
    jitter_s: int = 0
    retention_days: int = 30
    keep_at_least: int = 3
    keep: Keep = field(default_factory=Keep)
    max_age_hours: int | None = None  # None means two intervals of the schedule.
    storage: tuple[Storage, ...] = ()
    encryption_key_file: tuple[Path, ...] = ()  # The first key encrypts; all keys decrypt.
    encryption_recipients: tuple[str, ...] = ()  # Public keys whose owners can also decrypt.
    test_restore: RestoreTest = field(default_factory=RestoreTest)
    continuous: Continuous | None = None  # None turns continuous backup off.


@dataclass(frozen=True, slots=True)
class AlertChannel:
    """One entry of `alerts:`, a channel that receives alert notifications."""

    type: str  # webhook | slack | smtp | apprise
    name: str
    url: Secret | None = None
    url_file: Path | None = None
    signing_key_file: Path | None = None
    server: str | None = None
    sender: str | None = None
    to: tuple[str, ...] = ()
    user: str | None = None
    password_file: Path | None = None


@dataclass(frozen=True, slots=True)
class NamedCluster:
    """One entry of `clusters:`, a cluster that restore tests can restore into."""

    addr: str  # https://HOST:PORT, or HOST:PORT for a loopback address.
    token_file: Path | None = None
    ca_file: Path | None = None  # None means `tls.ca_file`.


@dataclass(frozen=True, slots=True)
class Drill:
    """The `drill:` block: whether other clusters may run restore tests on this cluster."""

    may_be_wiped: bool = False
    token_file: Path | None = None


@dataclass(frozen=True, slots=True)
class Config:
    """The complete configuration of a node, with one attribute per block of server.yaml.

    Attributes:
        cluster: The cluster name and the number of nodes that bootstrap it.
        node: This node's name and data directory.
        raft: The Raft addresses, peers and election timeout.
        api: The addresses on which clients connect.
        tls: The certificate files for peers and clients.
        secrets: The key file that protects stored secrets.
        limits: The limits of this node.
        log: The level and format of the server log.
        backup: The backup schedule, destinations, keys and retention.
        alerts: The channels that receive alerts.
        clusters: Other clusters that restore tests can restore into, by name.
        drill: Whether other clusters may run restore tests on this cluster.

    Raises:
        ConfigError: A name or address is invalid, or two values conflict.
    """

    cluster: Cluster = field(default_factory=Cluster)
    node: Node = field(default_factory=Node)
    raft: Raft = field(default_factory=Raft)
    api: Api = field(default_factory=Api)
    tls: Tls = field(default_factory=Tls)
    secrets: Secrets = field(default_factory=Secrets)
    limits: Limits = field(default_factory=Limits)
    log: Log = field(default_factory=Log)
    backup: Backup = field(default_factory=Backup)
    alerts: tuple[AlertChannel, ...] = ()
    clusters: Mapping[str, NamedCluster] = field(default_factory=dict)
    drill: Drill = field(default_factory=Drill)

    def __post_init__(self) -> None:
        try:
            check_name(self.cluster.name)
            check_name(self.node.name)
            for address in (self.api.listen, self.raft.listen, self.raft.advertised):
                split_address(address)
            for name, address in self.raft.peers.items():
                check_name(name)
                split_address(address)
        except ValueError as error:
            raise ConfigError(str(error)) from error
        conflict = find_config_conflict(self)
        if conflict:
            raise ConfigError(": ".join(conflict))

    @property
    def has_tls(self) -> bool:
        """Whether the nodes communicate over TLS."""
        return self.tls.cert_file is not None

    @property
    def expected_voters(self) -> int:
        """The number of nodes that must respond at first start before a cluster is formed."""
        return self.cluster.bootstrap_expect or len(self.raft.peers) + 1

    def socket_path(self) -> Path:
        """Return the path of this node's Unix socket.

        Returns:
            `api.socket` if it is set. Otherwise a node with the default data directory uses
            /run/heroctl if the systemd unit has created it. Any other node uses its own data
            directory, so that it cannot take over the system server's socket.
        """
        if self.api.socket is not None:
            return self.api.socket
        if self.node.data_dir == DEFAULT_DATA_DIR and RUN_SOCKET.parent.is_dir():
            return RUN_SOCKET
        return self.node.data_dir / SOCKET_NAME


def find_config_conflict(config: Config) -> tuple[str, str] | None:
    """Return the key and reason of the first conflict between settings, or None."""
    nodes = len(config.raft.peers) + 1
    if config.node.name in config.raft.peers:
        return "raft.peers", f"{config.node.name!r} is this node; allowed: the other nodes"
    shortest, longest = ELECTION_TIMEOUT_MS
    if not shortest <= config.raft.election_timeout_ms <= longest:
        reason = f"is {config.raft.election_timeout_ms}; allowed: {shortest} to {longest}"
        return "raft.election_timeout_ms", reason
    if (config.cluster.bootstrap_expect or 1) > nodes:
        return (
            "cluster.bootstrap_expect",
            f"is {config.cluster.bootstrap_expect}, but the node count is only {nodes}",
        )
    names_by_address = {config.raft.advertised: config.node.name}
    for name, address in config.raft.peers.items():
        if (first := names_by_address.setdefault(address, name)) != name:
            return "raft.peers", f"{address} is the address of two nodes, {first} and {name}"
    if conflict := _find_transport_conflict(config):
        return conflict
    backup = config.backup
    has_secrets_key = bool(config.secrets.key_file or backup.encryption_key_file)
    if backup.encryption_recipients and not has_secrets_key:
        reason = "stored secrets need a key file on this node, and a recipient has none; "
        return "backup.encryption_recipients", reason + "allowed: together with secrets.key_file"
    if config.raft.listen == config.api.listen:
        return "api.listen", f"{config.api.listen} is also the address of raft.listen"
    return _find_storage_conflict(config)


def _find_storage_conflict(config: Config) -> tuple[str, str] | None:
    """Report two destinations that share a name, or a location that would count twice."""
    names = set[str]()
    local_dir = config.node.data_dir / "backups"  # Each node keeps the snapshots that it took here.
    locations: dict[tuple[object, ...], str] = {(local_dir, None, None, ""): "the data directory"}
    for storage in config.backup.storage:
        if storage.name in names:
            return "backup.storage", f"{storage.name} is the name of two destinations"
        location = (storage.path, storage.endpoint_url, storage.bucket, storage.prefix)
        if location in locations:
            pair = f"{locations[location]} and {storage.name}"
            reason = f"{pair} are the same location, so they count as one copy"
            return "backup.storage", reason
        names.add(storage.name)
        locations[location] = storage.name
    return None


def _find_transport_conflict(config: Config) -> tuple[str, str] | None:
    """Report an incomplete TLS setup, or an address that is unreachable or needs TLS."""
    is_set = [path is not None for path in (config.tls.ca_file, config.tls.cert_file,
                                           config.tls.key_file)]  # fmt: skip
    if any(is_set) and not all(is_set):
        return "tls", "ca_file, cert_file and key_file must be set together; allowed: all or none"
    if config.has_tls:
        host, _ = split_address(config.raft.advertised)
        reason = f"no peer can reach {host}; allowed: this node's own address"
        return ("raft.advertise", reason) if host in ("0.0.0.0", "::") else None  # noqa: S104
    for key, address in (
        ("raft.listen", config.raft.listen),
        ("raft.advertise", config.raft.advertised),
        ("api.listen", config.api.listen),
    ):
        try:
            check_loopback(address)
        except ValueError as error:
            return key, f"{error}, or {TLS_RULE}"
    return None
