"""Descriptions of all keys in server.yaml.

The sample file, the configuration reference and the JSON Schema are generated from `KEYS`. For a
list, the keys are those of one item. For a mapping with user-chosen names, they are those of one
value.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from . import schema

_SCHEMA_DIALECT: Final = "https://json-schema.org/draft/2020-12/schema"


@dataclass(frozen=True, slots=True)
class KeyDescription:
    """The documentation of one configuration key.

    Attributes:
        meaning: What the key does, with its unit, in complete sentences.
        example: A YAML value, for a key whose default does not show what to write.
        default: The default in words, for a key whose default is computed at run time.
    """

    meaning: str
    example: str = ""
    default: str = ""

    @property
    def description(self) -> str:
        """The meaning, followed by the computed default if there is one."""
        return f"{self.meaning} Default: {self.default}." if self.default else self.meaning


_LISTEN_RULE: Final = "Without `tls`, it must be a loopback address."

KEYS: Final[dict[str, KeyDescription]] = {
    "cluster": KeyDescription("Cluster-wide settings. Use the same values on every node."),
    "cluster.name": KeyDescription(
        "The name of the cluster. Operators type it to confirm a restore."
    ),
    "cluster.bootstrap_expect": KeyDescription(
        "The number of nodes that must reach each other at first start before they form a cluster.",
        "3",
        "this node and all of `raft.peers`",
    ),
    "node": KeyDescription("Settings of this node."),
    "node.name": KeyDescription(
        "The name of this node, unique in the cluster.", "n1", "the short host name"
    ),
    "node.data_dir": KeyDescription(
        "The directory for the Raft log, Raft snapshots, local backups and safety copies. It must "
        "be on a local disk."
    ),
    "raft": KeyDescription("Communication between the nodes."),
    "raft.listen": KeyDescription(
        f"The HOST:PORT on which this node listens for its peers. {_LISTEN_RULE}"
    ),
    "raft.advertise": KeyDescription(
        "The HOST:PORT that peers use to reach this node.",
        "10.0.0.1:7101",
        "this node's entry in `raft.peers`, otherwise `raft.listen`",
    ),
    "raft.peers": KeyDescription(
        "The Raft address of each node, by node name. It may include this node, so that every node "
        "can use the same list.",
        "{n1: 10.0.0.1:7101, n2: 10.0.0.2:7101, n3: 10.0.0.3:7101}",
    ),
    "raft.election_timeout_ms": KeyDescription(
        "The time in milliseconds without contact from the leader after which a new one is elected."
    ),
    "api": KeyDescription("The HTTP API for clients."),
    "api.listen": KeyDescription(
        f"The HOST:PORT on which this node serves clients. {_LISTEN_RULE}"
    ),
    "api.socket": KeyDescription(
        "The path of the Unix socket, which root and the server's user can use without a token.",
        "/run/heroctl/heroctl.sock",
        "`heroctl.sock` in `/run/heroctl` if that directory exists and `node.data_dir` has its "
        "default, otherwise in `node.data_dir`",
    ),
    "api.metrics_require_token": KeyDescription(
        "If true, `/metrics` requires a token and shows only the series that the token may see."
    ),
    "tls": KeyDescription("TLS for peers and clients. Set all three files or none."),
    "tls.ca_file": KeyDescription(
        "The file with one or more trusted CA certificates.", "/etc/heroctl/ca.crt"
    ),
    "tls.cert_file": KeyDescription(
        "This node's certificate, as created by `heroctl tls issue`. It must name this node.",
        "/etc/heroctl/n1.crt",
    ),
    "tls.key_file": KeyDescription(
        "The private key of `tls.cert_file`. The file must have mode 600.", "/etc/heroctl/n1.key"
    ),
    "secrets": KeyDescription("Encryption of stored secrets."),
    "secrets.key_file": KeyDescription(
        "The file with the key that protects stored secrets. Every node needs the same key.",
        "/etc/heroctl/secrets.key",
        "the first `backup.encryption_key_file`",
    ),
    "limits": KeyDescription("Limits of this node. They may differ between nodes."),
    "limits.api_body_bytes": KeyDescription("The maximum size of a JSON request body, in bytes."),
    "limits.api_threads": KeyDescription(
        "The number of threads that handle API requests concurrently."
    ),
    "limits.api_connections": KeyDescription(
        "The maximum number of client connections. At the limit, an idle connection is closed; if "
        "none is idle, the new connection is rejected."
    ),
    "limits.api_requests_per_s": KeyDescription(
        "The rate limit for each token, in requests per second."
    ),
    "limits.api_strangers_per_s": KeyDescription(
        "The rate limit for requests without a valid token, in requests per second for each client "
        "address."
    ),
    "limits.node_silence_s": KeyDescription(
        "The time in seconds without a heartbeat after which a machine in the node catalog is "
        "marked as lost. The leader's value applies."
    ),
    "log": KeyDescription("The server log, which is written to stderr."),
    "log.level": KeyDescription("The lowest severity that is logged."),
    "log.format": KeyDescription("The format of log lines: plain text or JSON."),
    "backup": KeyDescription("Backups of the cluster state. Use the same values on every node."),
    "backup.enabled": KeyDescription(
        "If true, the leader takes snapshots on `backup.schedule`.", "true"
    ),
    "backup.schedule": KeyDescription(
        "The snapshot schedule, as a cron expression: minute, hour, day of month, month, weekday."
    ),
    "backup.timezone": KeyDescription(
        "The IANA time zone of the snapshot and restore test schedules."
    ),
    "backup.jitter": KeyDescription(
        "The maximum delay of a scheduled snapshot, in seconds. Each cluster gets its own delay."
    ),
    "backup.retention_days": KeyDescription(
        "The number of days to keep snapshots. Older ones are deleted unless another rule keeps "
        "them."
    ),
    "backup.keep_at_least": KeyDescription(
        "The minimum number of snapshots to keep, regardless of age."
    ),
    "backup.keep": KeyDescription(
        "Snapshots to keep in addition to those within `backup.retention_days`."
    ),
    "backup.keep.daily": KeyDescription(
        "The number of days for which to keep the last snapshot of each.", "7"
    ),
    "backup.keep.weekly": KeyDescription(
        "The number of weeks for which to keep the last snapshot of each.", "4"
    ),
    "backup.keep.monthly": KeyDescription(
        "The number of months for which to keep the last snapshot of each.", "12"
    ),
    "backup.keep.yearly": KeyDescription(
        "The number of years for which to keep the last snapshot of each.", "3"
    ),
    "backup.max_age_hours": KeyDescription(
        "The time in hours without a verified snapshot after which `backup_overdue` fires.",
        "26",
        "two intervals of `backup.schedule`",
    ),
    "backup.storage": KeyDescription("The backup destination, or a list of destinations."),
    "backup.storage.type": KeyDescription(
        "The type of destination: `s3` for an S3-compatible bucket, `local` for a directory.", "s3"
    ),
    "backup.storage.name": KeyDescription(
        "The name of the destination in commands, status output and alerts.",
        "near",
        "its type and position, such as `s3-1`",
    ),
    "backup.storage.bucket": KeyDescription(
        "The name of the bucket. Required for `s3`.", "heroctl-backups"
    ),
    "backup.storage.region": KeyDescription("The region of the S3 bucket.", "us-east-2"),
    "backup.storage.prefix": KeyDescription(
        "The prefix of every object key in the bucket.", "cluster-prod/"
    ),
    "backup.storage.access_key_id": KeyDescription(
        "The S3 access key ID.", "AKIAEXAMPLE", "the credentials that the AWS tools would find"
    ),
    "backup.storage.access_key_id_file": KeyDescription(
        "A file with the access key ID, as an alternative to `access_key_id`.", "/etc/heroctl/s3.id"
    ),
    "backup.storage.secret_access_key": KeyDescription(
        "The S3 secret access key. If it is written here, other users must have no access to "
        "server.yaml.",
        "example-only",
    ),
    "backup.storage.secret_access_key_file": KeyDescription(
        "A file with the secret access key, as an alternative to `secret_access_key`.",
        "/etc/heroctl/s3.secret",
    ),
    "backup.storage.endpoint_url": KeyDescription(
        "The URL of the S3 service. Required for the providers `r2` and `minio`.",
        "https://s3.example.org",
        "derived from `provider` and `region`",
    ),
    "backup.storage.ca_file": KeyDescription(
        "The file with the CA certificates that verify the S3 endpoint.",
        "/etc/ssl/certs/ca-certificates.crt",
    ),
    "backup.storage.addressing_style": KeyDescription(
        "Selects whether requests name the bucket in the URL path or in the host name (`virtual`)."
    ),
    "backup.storage.provider": KeyDescription(
        "The S3 provider, which sets the defaults for endpoint, region and connections.",
        "aws",
        "`aws`, or `minio` if `endpoint_url` is set",
    ),
    "backup.storage.proxy_url": KeyDescription(
        "The URL of the proxy for S3 requests.",
        "http://proxy.example.org:3128",
        "the environment variable `HTTPS_PROXY`",
    ),
    "backup.storage.timeout_s": KeyDescription(
        "The time in seconds without any data transferred after which an S3 request fails."
    ),
    "backup.storage.connections": KeyDescription(
        "The number of parts of one S3 upload that are sent concurrently.", "4", "4, or 2 for `r2`"
    ),
    "backup.storage.server_side_encryption": KeyDescription(
        "The server-side encryption to request, for a bucket that requires it.", "aws:kms"
    ),
    "backup.storage.kms_key_id": KeyDescription(
        "The KMS key to use with `server_side_encryption: aws:kms`.", "alias/backups"
    ),
    "backup.storage.path": KeyDescription(
        "The directory in which backups are stored. Required for `local`.", "/srv/backups"
    ),
    "backup.storage.offsite": KeyDescription(
        "Set this to true if the destination survives the loss of the cluster's data center, for "
        "example because it is at another provider.",
        "true",
    ),
    "backup.storage.medium": KeyDescription(
        "The storage medium, such as `tape`. It is used to check the 3-2-1 backup rule.",
        "object store",
        "`object store` for `s3`, `disk` for `local`",
    ),
    "backup.encryption_key_file": KeyDescription(
        "The file with the backup key, or a list of files. The first key encrypts new backups; all "
        "keys can decrypt.",
        "/etc/heroctl/backup.key",
    ),
    "backup.encryption_recipients": KeyDescription(
        "Public keys, as printed by `heroctl key recipient`, whose owners can also decrypt backups."
    ),
    "backup.test_restore": KeyDescription(
        "Restore tests, which restore a snapshot outside this cluster and verify the result."
    ),
    "backup.test_restore.enabled": KeyDescription(
        "If true, the leader runs restore tests on schedule. See `heroctl backup test`.", "true"
    ),
    "backup.test_restore.schedule": KeyDescription(
        "The restore test schedule, as a cron expression."
    ),
    "backup.test_restore.target": KeyDescription(
        "The name of the cluster under `clusters` to restore into. Each test wipes that cluster.",
        "staging-cluster",
        "a temporary node on the same machine",
    ),
    "backup.test_restore.max_age_days": KeyDescription(
        "The time in days without a passed test after which `restore_test_overdue` fires.",
        "35",
        "two intervals of `backup.test_restore.schedule`",
    ),
    "backup.continuous": KeyDescription(
        "Continuous backup, which uploads changes between snapshots for point-in-time recovery.",
        default="off",
    ),
    "backup.continuous.every_s": KeyDescription(
        "The maximum time in seconds that a change waits before it is uploaded."
    ),
    "backup.continuous.keep_days": KeyDescription("The point-in-time recovery window, in days."),
    "alerts": KeyDescription("The channels that receive alerts. Use the same list on every node."),
    "alerts.type": KeyDescription("The type of the channel.", "webhook"),
    "alerts.name": KeyDescription("The name of the channel in status output and metrics.", "chat"),
    "alerts.url": KeyDescription(
        "The URL that receives the alerts. Every type except `smtp` requires it or `url_file`.",
        "https://hooks.example.org/T000",
    ),
    "alerts.url_file": KeyDescription(
        "A file with the URL, as an alternative to `url`.", "/etc/heroctl/hook.url"
    ),
    "alerts.signing_key_file": KeyDescription(
        "A file with the key that signs the requests of a `webhook`.", "/etc/heroctl/hook.key"
    ),
    "alerts.server": KeyDescription(
        "The HOST:PORT of the mail server. Port 465 uses implicit TLS. Required for `smtp`.",
        "mail.example.org:587",
    ),
    "alerts.sender": KeyDescription(
        "The sender's email address. Required for `smtp`.", "heroctl@example.org"
    ),
    "alerts.to": KeyDescription(
        "The recipients' email addresses. Required for `smtp`.", "[ops@example.org]"
    ),
    "alerts.user": KeyDescription("The SMTP user name. It requires `password_file`.", "heroctl"),
    "alerts.password_file": KeyDescription(
        "A file with the SMTP password.", "/etc/heroctl/mail.password"
    ),
    "clusters": KeyDescription("Other clusters that restore tests can restore into, by name."),
    "clusters.addr": KeyDescription(
        "The API address of the cluster. It must use https unless it is a loopback address.",
        "https://10.1.0.1:7100",
    ),
    "clusters.token_file": KeyDescription(
        "A file with the same token as that cluster's `drill.token_file`.",
        "/etc/heroctl/staging.token",
    ),
    "clusters.ca_file": KeyDescription(
        "The file with the CA certificates that verify that cluster.",
        "/etc/heroctl/staging-ca.crt",
        "`tls.ca_file`",
    ),
    "drill": KeyDescription("Use of this cluster as the target of other clusters' restore tests."),
    "drill.may_be_wiped": KeyDescription(
        "If true, other clusters may run restore tests here. Each test erases this cluster's state."
    ),
    "drill.token_file": KeyDescription(
        "A file with the token that other clusters must present to run a restore test here.",
        "/etc/heroctl/drill.token",
    ),
}


def build_json_schema() -> dict[str, Any]:
    """Return the JSON Schema of server.yaml, with a description for each key.

    A schema cannot check everything, such as cron expressions or whether a key file exists.
    `heroctl config check` does that.
    """
    document = schema.Config.model_json_schema()
    for key, node in walk_keys(document, document["$defs"]):
        node.pop("title", None)  # The title only repeats the key.
        node["description"] = KEYS[key].description
    return {"$schema": _SCHEMA_DIALECT, **document, "title": "HeroCtl server.yaml"}


def walk_keys(
    block: dict[str, Any], definitions: dict[str, Any], prefix: str = ""
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Yield each dotted key with its schema, a block before its keys, in `KEYS` order."""
    for name, node in block["properties"].items():
        yield prefix + name, node
        inner = resolve_block(node, definitions)
        if inner is not None:
            yield from walk_keys(inner, definitions, f"{prefix}{name}.")


def resolve_block(node: Any, definitions: dict[str, Any]) -> dict[str, Any] | None:
    """Return the block schema that describes a value or its items, or None for a scalar."""
    if isinstance(node, list):
        return next((match for item in node if (match := resolve_block(item, definitions))), None)
    if not isinstance(node, dict):
        return None
    if "$ref" in node:
        block: dict[str, Any] = definitions[node["$ref"].rpartition("/")[2]]
        return block
    candidates = [node.get(keyword) for keyword in ("anyOf", "items", "additionalProperties")]
    return resolve_block(candidates, definitions)
