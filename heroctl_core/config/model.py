"""The whole configuration of a node, and the rules that span its blocks.

The keys of server.yaml are the fields of frozen dataclasses, which this module gathers from
node_blocks.py and backup_blocks.py. Validation, the JSON Schema, the sample file, the reference and
reloading all follow from these declarations. The three modules must not depend on YAML, files or
the environment, because an embedded node builds these values directly.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import field
from pathlib import Path
from typing import Final

from ..base.addresses import API_PORT, WILDCARD_HOSTS, check_loopback, split_address
from ..base.deferred import dataclass
from ..base.text import check_name
from ..errors import ConfigError
from .backup_blocks import (
    AlertChannel,
    Backup,
    Continuous,
    Drill,
    Keep,
    NamedCluster,
    RestoreTest,
    Secret,
    Storage,
)
from .node_blocks import (
    ELECTION_TIMEOUT_MS,
    RAFT_PORT,
    Api,
    Cluster,
    Limits,
    Log,
    Node,
    Raft,
    Secrets,
    Tls,
)
from .options import option
from .socket_path import (
    DEFAULT_CONFIG_FILE,
    DEFAULT_DATA_DIR,
    RUN_SOCKET,
    SOCKET_NAME,
    choose_socket_path,
)

__all__ = [
    "API_PORT", "DEFAULT_CONFIG_FILE", "DEFAULT_DATA_DIR", "RAFT_PORT", "RUN_SOCKET", "SOCKET_NAME",
    "AlertChannel", "Api", "Backup", "Cluster", "Config", "Continuous", "Drill", "Keep", "Limits",
    "Log", "NamedCluster", "Node", "Raft", "RestoreTest", "Secret", "Secrets", "Storage", "Tls",
]  # fmt: skip

# The blocks that the shared configuration supplies. See shared.py.
SHARED_BLOCKS: Final = ("backup", "alerts")

TLS_RULE: Final = "any address with tls: auto, or ca_file, cert_file and key_file"


@dataclass(frozen=True, slots=True)
class Config:
    """The complete configuration of a node, with one attribute per block of server.yaml.

    Attributes:
        cluster: The cluster name and the number of nodes that bootstrap it.
        node: This node's name and data directory.
        raft: The Raft addresses, peers and election timeout.
        api: The addresses on which clients connect.
        tls: The certificates for peers and clients.
        secrets: The key file that protects stored secrets.
        limits: The limits of this node.
        log: The level and format of the server log.
        backup: The backup schedule, destinations, keys and retention.
        alerts: The channels that receive alerts.
        clusters: Other clusters that restore tests can restore into, by name.
        drill: Whether other clusters may run restore tests on this cluster.
        explicit_blocks: The blocks that replace the shared configuration even if all their
            settings have default values. It is filled in when a file is loaded.

    Raises:
        ConfigError: A name or address is invalid, or two values conflict.
    """

    cluster: Cluster = option(Cluster, "Cluster-wide settings. Use the same values on every node.")
    node: Node = option(Node, "Settings of this node.")
    raft: Raft = option(Raft, "Communication between the nodes.")
    api: Api = option(Api, "The HTTP API for clients.")
    tls: Tls = option(
        Tls, "TLS for peers and clients. Set `auto`, or all three files.", reloads=True
    )
    secrets: Secrets = option(Secrets, "Encryption of stored secrets.")
    limits: Limits = option(
        Limits, "Limits of this node. They may differ between nodes.", reloads=True
    )
    log: Log = option(Log, "The server log, which is written to stderr.", reloads=True)
    backup: Backup = option(
        Backup, "Backups of the cluster state. Use the same values on every node.", reloads=True
    )
    alerts: tuple[AlertChannel, ...] = option(
        (), "The channels that receive alerts. Use the same list on every node.", reloads=True
    )
    clusters: Mapping[str, NamedCluster] = option(
        dict, "Other clusters that restore tests can restore into, by name.", reloads=True
    )
    drill: Drill = option(
        Drill, "Use of this cluster as the target of other clusters' restore tests.", reloads=True
    )
    explicit_blocks: frozenset[str] = field(default=frozenset(), compare=False, repr=False)
    # The dotted keys that the file names. They override shared ones even with default values.
    _named_keys: frozenset[str] = field(default=frozenset(), compare=False, repr=False)
    # Whether it was built from the arguments of `open`, so that its owner has no server.yaml.
    _is_from_arguments: bool = field(default=False, compare=False, repr=False)
    # The absolute path of the file that it was loaded from, for the commands in hints.
    _path: Path | None = field(default=None, compare=False, repr=False)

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
            raise ConfigError._for_key(*conflict)

    @property
    def has_tls(self) -> bool:
        """Whether the nodes communicate over TLS."""
        return self.tls.auto or self.tls.cert_file is not None

    @property
    def expected_voters(self) -> int:
        """The number of nodes that must respond at first start before a cluster is formed.

        It is 0 if this node never forms a cluster.
        """
        expect = self.cluster.bootstrap_expect
        return len(self.raft.peers) + 1 if expect is None else expect

    def socket_path(self) -> Path:
        """Return the path of this node's Unix socket.

        Returns:
            `api.socket` if it is set. Otherwise a node with the default data directory uses
            /run/heroctl if the systemd unit has created it. Any other node uses its own data
            directory, so that it cannot take over the system server's socket.
        """
        return choose_socket_path(self.api.socket, self.node.data_dir)


def find_config_conflict(config: Config) -> tuple[str, str] | None:
    """Return the key and reason of the first conflict between settings, or None."""
    nodes = len(config.raft.peers) + 1
    if config.node.name in config.raft.peers:
        return "raft.peers", f"{config.node.name!r} is this node; list only the other nodes"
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
    if conflict := _find_tls_error(config) or _find_address_error(config):
        return conflict
    backup = config.backup
    if config.cluster.recover and (obstacle := find_recovery_obstacle(backup)):
        return "cluster.recover", obstacle
    has_secrets_key = bool(config.secrets.key_file or backup.encryption_key_file)
    if backup.encryption_recipients and not has_secrets_key:
        reason = "a recipient is only a public key, and stored secrets need a key file; "
        return "backup.encryption_recipients", reason + "allowed: together with secrets.key_file"
    if config.raft.listen == config.api.listen:
        return "api.listen", f"{config.api.listen} is also the address of raft.listen"
    return _find_duplicate_destination(config)


def do_writes_wait(config: Config) -> bool:
    """Return whether a node that is the only voter answers a write only once it is uploaded."""
    continuous = config.backup.continuous
    is_sole = config.cluster.recover and not config.raft.peers
    return is_sole and continuous is not None and continuous.writes_wait


def find_recovery_obstacle(backup: Backup) -> str | None:
    """Return why an empty node could not recover with these backup settings, or None."""
    if not (backup.enabled and backup.storage and backup.continuous):
        return (
            "it needs continuous backup to a destination, in this node's own settings; "
            "allowed: with backup.enabled, backup.storage and backup.continuous"
        )
    if not backup.encryption_key_file:
        return "it needs a key that decrypts the backups; allowed: with backup.encryption_key_file"
    return None


def _find_duplicate_destination(config: Config) -> tuple[str, str] | None:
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


def _find_tls_error(config: Config) -> tuple[str, str] | None:
    tls = config.tls
    if tls.auto and (tls.cert_file or tls.key_file):
        return "tls.auto", "it replaces cert_file and key_file; allowed: auto or these files"
    if tls.auto and not (config.secrets.key_file or config.backup.encryption_key_file):
        reason = "it needs a key; allowed: with backup.encryption_key_file or secrets.key_file"
        return "tls.auto", reason
    if tls.auto:
        return None
    if tls.names:
        return "tls.names", "only a derived certificate uses them; allowed: with tls.auto"
    is_set = [path is not None for path in (tls.ca_file, tls.cert_file, tls.key_file)]
    if any(is_set) and not all(is_set):
        return "tls", "ca_file, cert_file and key_file must be set together; allowed: all or none"
    return None


def _find_address_error(config: Config) -> tuple[str, str] | None:
    if config.has_tls:
        host, _ = split_address(config.raft.advertised)
        reason = f"no peer can reach {host}; allowed: this node's own address"
        return ("raft.advertise", reason) if host in WILDCARD_HOSTS else None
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
