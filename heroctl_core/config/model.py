"""The keys of server.yaml, declared as the fields of frozen dataclasses.

Validation, the JSON Schema, the sample file, the reference and reloading all follow from these
declarations. This module must not depend on YAML, files or the environment, because an embedded
node builds these values directly.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from .. import limits
from ..base.addresses import API_PORT as API_PORT
from ..base.addresses import WILDCARD_HOSTS
from ..base.addresses import check_loopback as check_loopback
from ..base.addresses import split_address as split_address
from ..base.text import check_name
from ..errors import ConfigError
from .checks import (
    check_address,
    check_api_address,
    check_host,
    check_time_zone,
    normalize_recipient,
    validate_cron_expression,
)
from .options import REQUIRED, option
from .s3_providers import check_bucket

RAFT_PORT: Final = 7101
DEFAULT_CONFIG_FILE: Final = Path("/etc/heroctl/server.yaml")
DEFAULT_DATA_DIR: Final = Path("/var/lib/heroctl")
RUN_SOCKET: Final = Path("/run/heroctl/heroctl.sock")
SOCKET_NAME: Final = "heroctl.sock"
# The allowed range. Below it, a busy machine is mistaken for a dead one.
ELECTION_TIMEOUT_MS: Final = (100, 60_000)

# The blocks that the shared configuration supplies. See shared.py.
SHARED_BLOCKS: Final = ("backup", "alerts")

TLS_RULE: Final = "any address with tls: auto, or ca_file, cert_file and key_file"


@dataclass(frozen=True, slots=True, repr=False)
class Secret:
    """A string that is hidden in reprs, messages and logs. `value` holds the text."""

    value: str

    def __repr__(self) -> str:
        return "Secret(hidden)"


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
        "If true, `backup` and `alerts` come from the cluster's shared configuration, unless this "
        "file sets them. See `heroctl config share`.",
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
        False,
        "If true, `/metrics` requires a token and shows only the series that the token may see.",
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
        "If true, the CA and this node's certificate are derived from the secrets key. Anyone who "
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
        "The file with the key that protects stored secrets. Every node needs the same key.",
        example="/etc/heroctl/secrets.key",
        computed="the first `backup.encryption_key_file`",
    )


@dataclass(frozen=True, slots=True)
class Limits:
    """The `limits:` block: limits that may differ between nodes.

    Limits on the replicated state (limits.py) are the same everywhere and cannot be configured.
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


@dataclass(frozen=True, slots=True)
class Log:
    """The `log:` block: the level and format of the server log."""

    level: str = option(
        "info", "The lowest severity that is logged.", choices=("debug", "info", "warning", "error")
    )
    format: str = option(
        "text", "The format of log lines: plain text or JSON.", choices=("text", "json")
    )


@dataclass(frozen=True, slots=True)
class Storage:
    """One entry of `backup.storage:`, a backup destination."""

    type: str = option(
        REQUIRED,
        "The type of destination: `s3` for an S3-compatible bucket, `local` for a directory.",
        example="s3",
        choices=("s3", "local"),
    )
    name: str = option(
        REQUIRED,
        "The name of the destination in commands, status output and alerts.",
        example="near",
        computed="its type and position, such as `s3-1`",
        check=check_name,
    )
    bucket: str | None = option(
        None,
        "The name of the bucket. Required for `s3`.",
        example="heroctl-backups",
        bounds=(3, 63),
        check=check_bucket,
    )
    region: str | None = option(
        None,
        "The region of the S3 bucket.",
        example="us-east-2",
        pattern=("^[A-Za-z0-9-]{1,63}$", "letters, digits and '-', as in us-east-2"),
    )
    prefix: str = option(
        "", "The prefix of every object key in the bucket.", example="cluster-prod/"
    )
    access_key_id: str | None = option(
        None,
        "The S3 access key ID.",
        example="AKIAEXAMPLE",
        computed="the credentials that the AWS tools would find",
    )
    access_key_id_file: Path | None = option(
        None,
        "A file with the access key ID, as an alternative to `access_key_id`.",
        example="/etc/heroctl/s3.id",
    )
    secret_access_key: Secret | None = option(
        None,
        "The S3 secret access key. If it is written here, other users must have no access to "
        "server.yaml.",
        example="example-only",
    )
    secret_access_key_file: Path | None = option(
        None,
        "A file with the secret access key, as an alternative to `secret_access_key`.",
        example="/etc/heroctl/s3.secret",
    )
    endpoint_url: str | None = option(
        None,
        "The URL of the S3 service. Required for the providers `r2` and `minio`.",
        example="https://s3.example.org",
        computed="derived from `provider` and `region`",
        pattern=(
            r"^https?://[^/?#\s]+[^?#\s]*$",
            "https:// or http://, then a host, as in https://minio.example.org:9000",
        ),
    )
    ca_file: Path | None = option(
        None,
        "The file with the CA certificates that verify the S3 endpoint.",
        example="/etc/ssl/certs/ca-certificates.crt",
    )
    addressing_style: str = option(
        "auto",
        "Selects whether requests name the bucket in the URL path or in the host name (`virtual`).",
        choices=("auto", "path", "virtual"),
    )
    provider: str | None = option(
        None,
        "The S3 provider, which sets the defaults for endpoint, region and connections.",
        example="aws",
        computed="`aws`, or `minio` if `endpoint_url` is set",
        choices=("aws", "r2", "b2", "wasabi", "minio"),
    )
    proxy_url: str | None = option(
        None,
        "The URL of the proxy for S3 requests.",
        example="http://proxy.example.org:3128",
        computed="the environment variable `HTTPS_PROXY`",
        pattern=(
            "^https?://[^@/]+$",
            "https:// or http://, a host and a port, without a user and a path",
        ),
    )
    timeout_s: int = option(
        120,
        "The time in seconds without any data transferred after which an S3 request fails.",
        bounds=(1, 3_600),
    )
    connections: int | None = option(
        None,
        "The number of parts of one S3 upload that are sent concurrently.",
        example="4",
        computed="4, or 2 for `r2`",
        bounds=(1, 16),
    )
    server_side_encryption: str | None = option(
        None,
        "The server-side encryption to request, for a bucket that requires it.",
        example="aws:kms",
        choices=("AES256", "aws:kms"),
    )
    kms_key_id: str | None = option(
        None, "The KMS key to use with `server_side_encryption: aws:kms`.", example="alias/backups"
    )
    path: Path | None = option(
        None,
        "The directory in which backups are stored. Required for `local`.",
        example="/srv/backups",
    )
    offsite: bool = option(
        False,
        "Set this to true if the destination survives the loss of the cluster's data center, for "
        "example because it is at another provider.",
        example="true",
    )
    medium: str | None = option(
        None,
        "The storage medium, such as `tape`. It is used to check the 3-2-1 backup rule.",
        example="object store",
        computed="`object store` for `s3`, `disk` for `local`",
    )


@dataclass(frozen=True, slots=True)
class RestoreTest:
    """The `backup.test_restore:` block: scheduled restore tests."""

    enabled: bool = option(
        False,
        "If true, the leader runs restore tests on schedule. See `heroctl backup test`.",
        example="true",
    )
    schedule: str = option(
        "0 4 1 * *",
        "The restore test schedule, as a cron expression.",
        check=validate_cron_expression,
    )
    target: str | None = option(
        None,
        "The name of the cluster under `clusters` to restore into. Each test wipes that cluster.",
        example="staging-cluster",
        computed="a temporary node on the same machine",
        check=check_name,
    )
    max_age_days: int | None = option(
        None,
        "The time in days without a passed test after which `restore_test_overdue` fires.",
        example="35",
        computed="two intervals of `backup.test_restore.schedule`",
        bounds=(1, 3_650),
    )


@dataclass(frozen=True, slots=True)
class Keep:
    """The `backup.keep:` block: snapshots kept in addition to those of `retention_days`.

    Attributes:
        daily: The number of days for which the last snapshot of each is kept.
        weekly: The number of weeks for which the last snapshot of each is kept.
        monthly: The number of months for which the last snapshot of each is kept.
        yearly: The number of years for which the last snapshot of each is kept.
    """

    daily: int = option(
        0,
        "The number of recent days whose last snapshot is kept.",
        example="7",
        bounds=(0, 10_000),
    )
    weekly: int = option(
        0,
        "The number of recent weeks whose last snapshot is kept.",
        example="4",
        bounds=(0, 10_000),
    )
    monthly: int = option(
        0,
        "The number of recent months whose last snapshot is kept.",
        example="12",
        bounds=(0, 10_000),
    )
    yearly: int = option(
        0,
        "The number of recent years whose last snapshot is kept.",
        example="3",
        bounds=(0, 10_000),
    )


@dataclass(frozen=True, slots=True)
class Continuous:
    """The `backup.continuous:` block: uploading changes between snapshots."""

    every_s: int = option(
        60,
        "The maximum time in seconds that a change waits before it is uploaded.",
        bounds=(1, 3_600),
    )
    keep_days: int = option(7, "The point-in-time recovery window, in days.", bounds=(1, 365))


@dataclass(frozen=True, slots=True)
class Backup:
    """The `backup:` block: schedule, destinations, encryption keys and retention."""

    enabled: bool = option(
        False, "If true, the leader takes snapshots on `backup.schedule`.", example="true"
    )
    schedule: str = option(
        "0 3 * * *",
        "The snapshot schedule, as a cron expression: minute, hour, day of month, month, weekday.",
        check=validate_cron_expression,
    )
    timezone: str = option(
        "UTC",
        "The IANA time zone of the snapshot and restore test schedules.",
        check=check_time_zone,
    )
    jitter_s: int = option(
        0,
        "The maximum delay of a scheduled snapshot, in seconds. Each cluster gets its own delay.",
        bounds=(0, 86_400),
        name="jitter",
    )
    retention_days: int = option(
        30,
        "The number of days to keep snapshots. Older ones are deleted unless another rule keeps "
        "them.",
        bounds=(1, 36_500),
    )
    keep_at_least: int = option(
        3, "The minimum number of snapshots to keep, regardless of age.", bounds=(1, 10_000)
    )
    keep: Keep = option(
        Keep, "Snapshots to keep in addition to those within `backup.retention_days`."
    )
    max_age_hours: int | None = option(
        None,
        "The time in hours without a verified snapshot after which `backup_overdue` fires.",
        example="26",
        computed="two intervals of `backup.schedule`",
        bounds=(1, 87_600),
    )
    storage: tuple[Storage, ...] = option(
        (), "The backup destination, or a list of destinations.", accepts_single=True
    )
    encryption_key_file: tuple[Path, ...] = option(
        (),
        "The file with the backup key, or a list of files. The first key encrypts new backups; "
        "all keys can decrypt.",
        example="/etc/heroctl/backup.key",
        accepts_single=True,
        reloads=False,
    )
    encryption_recipients: tuple[str, ...] = option(
        (),
        "Public keys, as printed by `heroctl key recipient`, whose owners can also decrypt "
        "backups.",
        max_items=16,
        check=normalize_recipient,
        reloads=False,
    )
    test_restore: RestoreTest = option(
        RestoreTest,
        "Restore tests, which restore a snapshot outside this cluster and verify the result.",
    )
    continuous: Continuous | None = option(
        None,
        "Continuous backup, which uploads changes between snapshots for point-in-time recovery.",
        computed="off",
    )


@dataclass(frozen=True, slots=True)
class AlertChannel:
    """One entry of `alerts:`, a channel that receives alert notifications."""

    type: str = option(
        REQUIRED,
        "The type of the channel.",
        example="webhook",
        choices=("webhook", "slack", "smtp", "apprise"),
    )
    name: str = option(
        REQUIRED,
        "The name of the channel in status output and metrics.",
        example="chat",
        check=check_name,
    )
    url: Secret | None = option(
        None,
        "The URL that receives the alerts. Every type except `smtp` requires it or `url_file`.",
        example="https://hooks.example.org/T000",
    )
    url_file: Path | None = option(
        None, "A file with the URL, as an alternative to `url`.", example="/etc/heroctl/hook.url"
    )
    signing_key_file: Path | None = option(
        None,
        "A file with the key that signs the requests of a `webhook`.",
        example="/etc/heroctl/hook.key",
    )
    server: str | None = option(
        None,
        "The HOST:PORT of the mail server. Port 465 uses implicit TLS. Required for `smtp`.",
        example="mail.example.org:587",
        check=check_address,
    )
    sender: str | None = option(
        None, "The sender's email address. Required for `smtp`.", example="heroctl@example.org"
    )
    to: tuple[str, ...] = option(
        (), "The recipients' email addresses. Required for `smtp`.", example="[ops@example.org]"
    )
    user: str | None = option(
        None, "The SMTP user name. It requires `password_file`.", example="heroctl"
    )
    password_file: Path | None = option(
        None, "A file with the SMTP password.", example="/etc/heroctl/mail.password"
    )


@dataclass(frozen=True, slots=True)
class NamedCluster:
    """One entry of `clusters:`, a cluster that restore tests can restore into."""

    addr: str = option(
        REQUIRED,
        "The API address of the cluster. It must use https unless it is a loopback address.",
        example="https://10.1.0.1:7100",
        check=check_api_address,
    )
    token_file: Path | None = option(
        None,
        "A file with the same token as that cluster's `drill.token_file`.",
        example="/etc/heroctl/staging.token",
    )
    ca_file: Path | None = option(
        None,
        "The file with the CA certificates that verify that cluster.",
        example="/etc/heroctl/staging-ca.crt",
        computed="`tls.ca_file`",
    )


@dataclass(frozen=True, slots=True)
class Drill:
    """The `drill:` block: whether other clusters may run restore tests on this cluster."""

    may_be_wiped: bool = option(
        False,
        "If true, other clusters may run restore tests here. Each test erases this cluster's "
        "state.",
    )
    token_file: Path | None = option(
        None,
        "A file with the token that other clusters must present to run a restore test here.",
        example="/etc/heroctl/drill.token",
    )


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
        explicit_blocks: The blocks that override the shared configuration even if all their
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
        if self.api.socket is not None:
            return self.api.socket
        if self.node.data_dir == DEFAULT_DATA_DIR and RUN_SOCKET.parent.is_dir():
            return RUN_SOCKET
        return self.node.data_dir / SOCKET_NAME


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
    has_secrets_key = bool(config.secrets.key_file or backup.encryption_key_file)
    if backup.encryption_recipients and not has_secrets_key:
        reason = "a recipient is only a public key, and stored secrets need a key file; "
        return "backup.encryption_recipients", reason + "allowed: together with secrets.key_file"
    if config.raft.listen == config.api.listen:
        return "api.listen", f"{config.api.listen} is also the address of raft.listen"
    return _find_duplicate_destination(config)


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
    """Report an incomplete or contradictory `tls` block."""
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
    """Report an address that is unreachable or needs TLS."""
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
