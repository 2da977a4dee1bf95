"""The shared configuration: the `backup` and `alerts` blocks that a cluster replicates itself.

It is stored as one row, sealed with the secrets key and bound to the cluster's id and name. This
module encodes that row, and decides which settings of a node's configuration it supplies.
"""

from __future__ import annotations

from collections.abc import Container, Mapping, Sequence
from dataclasses import field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from ..base.codec import pack, unpack
from ..base.deferred import dataclass
from ..base.redaction import HIDDEN
from ..crypto.keys import BackupKey
from ..crypto.sealed import decrypt_with_key, encrypt_with_key
from ..errors import ConfigError
from .flatten import flatten_config, to_json_tree
from .model import SHARED_BLOCKS, AlertChannel, Backup, Config, Secret
from .options import list_keys

if TYPE_CHECKING:
    from ..responses.cluster import SharedBlocksJson

_LABEL: Final = "heroctl configuration v1"
_DESCRIPTION: Final = "the shared configuration"


@dataclass(frozen=True, slots=True)
class SharedConfig:
    """The configuration that all nodes of a cluster share.

    Attributes:
        backup: The `backup:` block. Its keys and recipients are never stored.
        alerts: The channels that receive alerts.
        members: The Raft address of each member, by name. The leader keeps it current.
    """

    backup: Backup = field(default_factory=Backup)
    alerts: tuple[AlertChannel, ...] = ()
    members: Mapping[str, str] = field(default_factory=dict)

    def to_json(self) -> SharedBlocksJson:
        """Return the settings that differ from their defaults, with secrets hidden."""
        blocks = serialize_blocks(self, with_secrets=False)
        members = dict(self.members)
        return {"backup": blocks["backup"], "alerts": blocks["alerts"], "members": members}


def serialize_blocks(shared: SharedConfig, *, with_secrets: bool) -> dict[str, Any]:
    """Return `backup` and `alerts` as they would be written in server.yaml.

    Defaults are omitted, so that a new key does not keep the previous release from reading them.
    """

    def serialize(value: Any) -> Any:
        if isinstance(value, tuple):
            return [serialize(item) for item in value]
        if isinstance(value, str | int | Path | Secret):
            return _reveal(value) if with_secrets else to_json_tree(value)
        block: type = type(value)
        return {
            name: serialize(item)
            for name, key in list_keys(block).items()
            if (item := getattr(value, key.attribute)) != key.make_default()
        }

    backup = _replace_keys(shared.backup, Backup())
    return {"backup": serialize(backup), "alerts": serialize(shared.alerts)}


def _reveal(value: str | int | Path | Secret) -> str | int:
    if isinstance(value, Secret):
        return value.value
    return str(value) if isinstance(value, Path) else value


def parse_blocks(tree: Mapping[str, Any]) -> SharedConfig:
    """Validate the output of `serialize_blocks`, raising ConfigError with one line per error."""
    from .load import load_tree  # This import loads PyYAML.

    return extract_shared_config(load_tree(tree, _DESCRIPTION, is_shared=True), _DESCRIPTION)


def extract_shared_config(config: Config, name: str) -> SharedConfig:
    """Return the shared blocks of the document `name`, or raise ConfigError if it cannot be shared.

    A document cannot be shared if it names keys or contains the placeholder for a secret.
    """
    if config.backup != _replace_keys(config.backup, Backup()):
        raise ConfigError(
            f"{name}: backup.encryption_key_file and backup.encryption_recipients cannot be shared",
            hint="keep them in the server.yaml of each node",
        )
    for key, value in flatten_config(config):
        if value == Secret(HIDDEN):
            raise ConfigError(f"{name}: {key} is the placeholder {HIDDEN}: set the real secret")
    return SharedConfig(config.backup, config.alerts)


def seal_shared_config(shared: SharedConfig, key: BackupKey, cluster: tuple[str, str]) -> bytes:
    """Return the row that holds `shared`. `cluster` is the id and name of its cluster."""
    blocks = serialize_blocks(shared, with_secrets=True)
    plaintext = pack({"blocks": blocks, "members": dict(shared.members)})
    return encrypt_with_key(plaintext, key, _LABEL, pack(list(cluster)))


def open_shared_config(
    row: bytes, keys: Sequence[BackupKey], cluster: tuple[str, str]
) -> SharedConfig:
    """Decrypt and validate a row. `cluster` is the id and name of the cluster that holds it.

    Raises:
        NoKey: `keys` is empty.
        WrongKey: None of `keys` sealed the row.
        Damaged: The row was modified or belongs to another cluster.
        ConfigError: This release does not accept the configuration.
    """
    content = unpack(decrypt_with_key(row, keys, _LABEL, pack(list(cluster)), _DESCRIPTION))
    return replace(parse_blocks(content["blocks"]), members=content["members"])


def find_overriding_blocks(local: Config) -> list[str]:
    """Return the names of the shared blocks that a node's own configuration replaces.

    A `backup` block with its own destinations inherits nothing. Otherwise a staging cluster could
    take over the retention or the restore test target of production.
    """
    differs = {
        "backup": local.backup.enabled or bool(local.backup.storage),
        "alerts": bool(local.alerts),
    }
    return [name for name in SHARED_BLOCKS if differs[name] or name in local.explicit_blocks]


def list_used_blocks(shared: SharedConfig) -> list[str]:
    """Return the names of the shared blocks that have any setting other than the defaults."""
    is_used = {"backup": shared.backup != Backup(), "alerts": bool(shared.alerts)}
    return [name for name in SHARED_BLOCKS if is_used[name]]


def apply_shared_config(local: Config, shared: SharedConfig) -> Config:
    """Return `local` with the shared settings that it does not override.

    Raises:
        ConfigError: The shared configuration conflicts with a setting of this node.
    """
    overriding = find_overriding_blocks(local)
    backup = _merge_block(shared.backup, local.backup, "backup", local._named_keys)
    return replace(
        local,
        backup=local.backup if "backup" in overriding else backup,
        alerts=local.alerts if "alerts" in overriding else shared.alerts,
    )


def _merge_block(shared: Any, local: Any, path: str, named_keys: Container[str]) -> Any:
    """Return the block `shared` with each key that `local` names or changes from its default."""
    block: type = type(local)
    changes = {}
    for name, key in list_keys(block).items():
        own = getattr(local, key.attribute)
        inherited = getattr(shared, key.attribute)
        if key.is_block and type(own) is type(inherited) is key.type:
            changes[key.attribute] = _merge_block(inherited, own, f"{path}.{name}", named_keys)
        elif own != key.make_default() or f"{path}.{name}" in named_keys:
            changes[key.attribute] = own
    return replace(shared, **changes)


def describe_overrides(local: Config, shared: SharedConfig) -> list[str]:
    """Return a message for each block in which a node's own settings displace shared ones."""
    effective = apply_shared_config(local, shared)
    replaced = find_overriding_blocks(local)
    backup = _replace_keys(effective.backup, shared.backup)
    defaults = Backup()
    changed = []
    dropped = []
    for name, key in list_keys(Backup).items():
        value = getattr(shared.backup, key.attribute)
        if value != getattr(backup, key.attribute):
            changed.append(f"backup.{name}")
            if value != getattr(defaults, key.attribute):
                dropped.append(f"backup.{name}")
    file = f"server.yaml of {local.node.name}"
    messages = []
    if "backup" in replaced and dropped:
        messages.append(
            f"the backup block in {file} names enabled or storage, so it replaces the shared block "
            f"and drops its {', '.join(dropped)}"
        )
    elif changed:
        messages.append(
            f"{file} sets its own {', '.join(changed)}, which a new or recovered node does not "
            "inherit; to set a value for all nodes, move it to heroctl config share FILE"
        )
    if channels := [channel.name for channel in shared.alerts if channel not in effective.alerts]:
        messages.append(f"the alerts list in {file} drops the shared {', '.join(channels)}")
    return messages


def _replace_keys(backup: Backup, source: Backup) -> Backup:
    """Return `backup` with the key files and recipients of `source`."""
    return replace(
        backup,
        encryption_key_file=source.encryption_key_file,
        encryption_recipients=source.encryption_recipients,
    )
