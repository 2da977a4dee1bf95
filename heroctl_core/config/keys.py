"""What each key of server.yaml means, in a few words: the one source of the sample file, of the
reference and of the JSON Schema, which is for editors and for who makes the file with a program.

A list has the keys of one item, a mapping with free names those of one value.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final

from . import schema

_DIALECT: Final = "https://json-schema.org/draft/2020-12/schema"


@dataclass(frozen=True, slots=True)
class Key:
    """`example` is YAML, for a key whose default would not show what to write."""

    meaning: str
    example: str = ""


_ADDRESSES: Final = "{n1: 10.0.0.1:7101, n2: 10.0.0.2:7101, n3: 10.0.0.3:7101}"

KEYS: Final[dict[str, Key]] = {
    "cluster": Key("the same on every node"),
    "cluster.name": Key("what operators type to confirm a restore"),
    "cluster.bootstrap_expect": Key("who meets for the first start; default: all", "3"),
    "node": Key("this machine"),
    "node.name": Key("default: the host's name", "n1"),
    "node.data_dir": Key("log, dumps and safety copies; a local disk"),
    "raft": Key("the nodes among themselves"),
    "raft.listen": Key("with tls any address, else loopback only"),
    "raft.advertise": Key("default: as in peers, else listen", "10.0.0.1:7101"),
    "raft.peers": Key("the same on every node", _ADDRESSES),
    "raft.election_timeout_ms": Key("silence after which a new leader is elected"),
    "api": Key("clients"),
    "api.listen": Key("with tls any address, else loopback only"),
    "api.socket": Key("for root and the server's user", "/run/heroctl/heroctl.sock"),
    "api.metrics_require_token": Key("true: /metrics shows only what a token may see"),
    "tls": Key("for nodes and clients; all three or none"),
    "tls.ca_file": Key("one authority or several", "/etc/heroctl/ca.crt"),
    "tls.cert_file": Key("of heroctl tls issue; says the node's name", "/etc/heroctl/n1.crt"),
    "tls.key_file": Key("of that certificate; mode 600", "/etc/heroctl/n1.key"),
    "secrets": Key("how stored secrets are sealed"),
    "secrets.key_file": Key("default: the first encryption_key_file", "/etc/heroctl/secrets.key"),
    "limits": Key("of this node"),
    "limits.api_body_bytes": Key("the largest JSON document"),
    "limits.api_threads": Key("requests that are answered at a time"),
    "limits.api_connections": Key("with more, idle ones end, or new ones are turned away"),
    "limits.api_requests_per_s": Key("of one token"),
    "limits.api_strangers_per_s": Key("requests of one address without a valid token"),
    "limits.node_silence_s": Key("a machine that sent heartbeats is lost after it"),
    "log": Key("what the server writes to stderr"),
    "log.level": Key("debug, info, warning, error"),
    "log.format": Key("text, json"),
    "backup": Key("snapshots of the cluster's state"),
    "backup.enabled": Key("the leader makes one whenever the schedule says so", "true"),
    "backup.schedule": Key("minute, hour, day, month, weekday"),
    "backup.timezone": Key("of the schedule"),
    "backup.jitter": Key("seconds by which a start may be late"),
    "backup.retention_days": Key("older snapshots are deleted"),
    "backup.keep_at_least": Key("snapshots that stay however old they are"),
    "backup.keep": Key("older ones that stay too: the last snapshot of each"),
    "backup.keep.daily": Key("days", "7"),
    "backup.keep.weekly": Key("weeks", "4"),
    "backup.keep.monthly": Key("months", "12"),
    "backup.keep.yearly": Key("years", "3"),
    "backup.max_age_hours": Key("alert when none is verified; default: 2 intervals", "26"),
    "backup.storage": Key("one, or a list"),
    "backup.storage.type": Key("s3, or local: a folder", "s3"),
    "backup.storage.name": Key("default: type and number", "near"),
    "backup.storage.bucket": Key("of s3", "heroctl-backups"),
    "backup.storage.region": Key("of s3", "us-east-2"),
    "backup.storage.prefix": Key("in front of each object's name", "cluster-prod/"),
    "backup.storage.access_key_id": Key("default: as the AWS tools find it", "AKIAEXAMPLE"),
    "backup.storage.access_key_id_file": Key("instead of access_key_id", "/etc/heroctl/s3.id"),
    "backup.storage.secret_access_key": Key("this file must be private then", "example-only"),
    "backup.storage.secret_access_key_file": Key(
        "instead of secret_access_key", "/etc/heroctl/s3.secret"
    ),
    "backup.storage.endpoint_url": Key("of another provider", "https://s3.example.org"),
    "backup.storage.ca_file": Key("of that endpoint", "/etc/ssl/certs/ca-certificates.crt"),
    "backup.storage.addressing_style": Key("auto, path, virtual"),
    "backup.storage.provider": Key("aws, r2, b2, wasabi, minio", "aws"),
    "backup.storage.proxy_url": Key("default: HTTPS_PROXY", "http://proxy.example.org:3128"),
    "backup.storage.timeout_s": Key("of s3: silence that ends a try"),
    "backup.storage.connections": Key("of s3: parts sent at a time; default: 4, r2: 2", "4"),
    "backup.storage.server_side_encryption": Key("AES256, aws:kms; if the bucket asks", "aws:kms"),
    "backup.storage.kms_key_id": Key("of aws:kms", "alias/backups"),
    "backup.storage.path": Key("of local: the folder", "/srv/backups"),
    "backup.storage.offsite": Key("another provider than the cluster's", "true"),
    "backup.storage.medium": Key("disk, object store, tape: for the rule 3-2-1", "object store"),
    "backup.encryption_key_file": Key(
        "or a list: the first encrypts, all decrypt", "/etc/heroctl/backup.key"
    ),
    "backup.encryption_recipients": Key("who can decrypt too; of heroctl key recipient"),
    "backup.test_restore": Key("restores a snapshot elsewhere, and compares"),
    "backup.test_restore.enabled": Key("by the leader; see heroctl backup test", "true"),
    "backup.test_restore.schedule": Key("day 1 of each month, 4h"),
    "backup.test_restore.target": Key("a name of clusters:", "staging-cluster"),
    "backup.test_restore.max_age_days": Key("alert when none passed; default: 2 intervals", "35"),
    "backup.continuous": Key("changes go there too; default: off"),
    "backup.continuous.every_s": Key("seconds that a change waits at most"),
    "backup.continuous.keep_days": Key("in which a restore finds any moment"),
    "alerts": Key("who hears of failures; the same on every node"),
    "alerts.type": Key("webhook, slack, smtp, apprise", "webhook"),
    "alerts.name": Key("as you like", "chat"),
    "alerts.url": Key("of all but smtp", "https://hooks.example.org/T000"),
    "alerts.url_file": Key("instead of url", "/etc/heroctl/hook.url"),
    "alerts.signing_key_file": Key("of a webhook", "/etc/heroctl/hook.key"),
    "alerts.server": Key("of smtp; port 465 is TLS at once", "mail.example.org:587"),
    "alerts.sender": Key("of smtp: from whom", "heroctl@example.org"),
    "alerts.to": Key("of smtp", "[ops@example.org]"),
    "alerts.user": Key("of smtp", "heroctl"),
    "alerts.password_file": Key("of smtp", "/etc/heroctl/mail.password"),
    "clusters": Key("other clusters, by name: where restores are tested"),
    "clusters.addr": Key("of its API; https but on this machine", "https://10.1.0.1:7100"),
    "clusters.token_file": Key("the token of its drill.token_file", "/etc/heroctl/staging.token"),
    "clusters.ca_file": Key(
        "who signed its certificates; default: tls.ca_file", "/etc/heroctl/staging-ca.crt"
    ),
    "drill": Key("for the restore tests of others, who wipe this cluster"),
    "drill.may_be_wiped": Key("this cluster's state is worth nothing"),
    "drill.token_file": Key("what they have to show", "/etc/heroctl/drill.token"),
}


def json_schema() -> dict[str, Any]:
    """The schema, with what each key means. What no schema can say – a cron line, a key file that
    exists – is for `heroctl config check`."""
    document = schema.Config.model_json_schema()
    for key, node in keys_in(document, document["$defs"]):
        node.pop("title", None)  # it only repeats the key
        node["description"] = KEYS[key].meaning
    return {"$schema": _DIALECT, **document, "title": "server.yaml of HeroCtl"}


def keys_in(
    block: dict[str, Any], definitions: dict[str, Any], prefix: str = ""
) -> Iterator[tuple[str, dict[str, Any]]]:
    """Every key with its schema, as KEYS has it: a block before what is in it."""
    for name, node in block["properties"].items():
        yield prefix + name, node
        inner = block_of(node, definitions)
        if inner is not None:
            yield from keys_in(inner, definitions, f"{prefix}{name}.")


def block_of(node: Any, definitions: dict[str, Any]) -> dict[str, Any] | None:
    """The block that a value is, or that its items are; None for a plain value."""
    if isinstance(node, list):
        return next((found for item in node if (found := block_of(item, definitions))), None)
    if not isinstance(node, dict):
        return None
    if "$ref" in node:
        block: dict[str, Any] = definitions[node["$ref"].rpartition("/")[2]]
        return block
    inside = [node.get(word) for word in ("anyOf", "items", "additionalProperties")]
    return block_of(inside, definitions)
