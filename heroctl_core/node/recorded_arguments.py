"""arguments.json, from which local commands learn about a node that has no server.yaml.

Only the path of the key is readable without that key. The rest is sealed together with the path,
so a command never uses a key file that the node did not have.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, NamedTuple

from ..base.codec import pack, unpack
from ..config.aws_defaults import AwsDefaults
from ..config.model import Backup, Config, Node, Raft, Storage, Tls
from ..config.shared import SharedConfig, parse_blocks, serialize_blocks
from ..crypto.keys import BackupKey
from ..crypto.sealed import decrypt_with_key, encrypt_with_key
from ..errors import Damaged, HeroctlError
from ..raft.datadir.checks import ARGUMENTS_FILE
from ..raft.datadir.identity import read_json, write_json

_LABEL: Final = "heroctl arguments v1"
_REWRITE_HINT: Final = "the node writes it again when it starts"

log = logging.getLogger("heroctl.config")


class RecordedArguments(NamedTuple):
    """The record in a data directory. A node without a `key_file` has nothing to seal."""

    data_dir: Path
    key_file: Path | None
    sealed: bytes

    def check_key(self, keys: Sequence[BackupKey]) -> None:
        """Raise an ArchiveError unless one of `keys` has sealed the record."""
        self._unseal(keys)

    def build_config(self, keys: Sequence[BackupKey], key_files: tuple[Path, ...]) -> Config:
        """Return the node's configuration without its alerts, and with `key_files` as its keys.

        Raises:
            ArchiveError: None of `keys` has sealed the record.
            ConfigError: A newer release has written settings that this one does not accept.
        """
        content = self._unseal(keys)
        backup = replace(
            _parse_backup(content),
            encryption_key_file=key_files,
            encryption_recipients=tuple(content["recipients"]),
        )
        config = Config(
            node=Node(content["name"], self.data_dir), backup=backup, _is_from_arguments=True
        )
        if content["listen"] is None:
            return config
        raft = Raft(content["listen"], content["advertise"], content["peers"])
        return replace(config, raft=raft, tls=Tls(auto=True))

    def list_destinations(self, keys: Sequence[BackupKey]) -> tuple[Storage, ...]:
        """Return the destinations for a recovery kit, with what the node's variables add to them.

        Raises:
            ArchiveError: None of `keys` has sealed the record.
            ConfigError: A newer release has written settings that this one does not accept.
        """
        content = self._unseal(keys)
        aws = AwsDefaults(region=content.get("aws_region"), ca_file=content.get("aws_ca_file"))
        return tuple(map(aws.apply, _parse_backup(content).storage))

    def _unseal(self, keys: Sequence[BackupKey]) -> Any:
        context = os.fsencode(self.key_file or "")
        description = str(self.data_dir / ARGUMENTS_FILE)
        return unpack(decrypt_with_key(self.sealed, keys, _LABEL, context, description))


def read_recorded_arguments(data_dir: Path) -> RecordedArguments | None:
    """Return the directory's record, or None if it has none. Raise Damaged or FileFault."""
    path = data_dir / ARGUMENTS_FILE
    # Unlike Path.exists, this is false for a user who may not enter the directory.
    if not os.access(path, os.F_OK):
        return None
    value = read_json(path, hint=_REWRITE_HINT)
    try:
        key_file = None if value["key_file"] is None else Path(value["key_file"])
        return RecordedArguments(data_dir, key_file, bytes.fromhex(value["sealed"]))
    except (KeyError, TypeError, ValueError) as error:
        raise Damaged(f"{path} is not a record of arguments", hint=_REWRITE_HINT) from error


def record_arguments(config: Config, data_dir: Path, key: BackupKey, aws: AwsDefaults) -> None:
    """Write the record, or delete it if the node has a configuration. A failure is only logged."""
    path = data_dir / ARGUMENTS_FILE
    if config._is_from_arguments:
        try:
            write_json(path, _serialize(config, key, aws))
            return
        except (HeroctlError, UnicodeError) as error:
            log.warning("commands will need HEROCTL_KEY_FILE, because of %s: %s", path, error)
    # An outdated record would make a restore use a former key or destination.
    with suppress(OSError):
        path.unlink()


def _serialize(config: Config, key: BackupKey, aws: AwsDefaults) -> dict[str, str | None]:
    if not config.backup.encryption_key_file:
        return {"key_file": None, "sealed": ""}
    key_file = config.backup.encryption_key_file[0].absolute()
    content = {
        "name": config.node.name,
        "listen": config.raft.listen if config.tls.auto else None,
        "advertise": config.raft.advertise,
        "peers": dict(config.raft.peers),
        "backup": _serialize_backup(config.backup, aws.endpoint_url),
        "recipients": list(config.backup.encryption_recipients),
        "aws_endpoint": aws.endpoint_url,
        "aws_region": aws.region,
        "aws_ca_file": aws.ca_file,
    }
    sealed = encrypt_with_key(pack(content), key, _LABEL, os.fsencode(key_file))
    return {"key_file": str(key_file), "sealed": sealed.hex()}


def _serialize_backup(backup: Backup, endpoint_url: str | None) -> object:
    """Include the default endpoint, so that the commands of every release find the provider."""
    resolved = replace(backup, storage=tuple(map(AwsDefaults(endpoint_url).apply, backup.storage)))
    return serialize_blocks(SharedConfig(resolved), with_secrets=True)["backup"]


def _parse_backup(content: Any) -> Backup:
    backup = parse_blocks({"backup": content["backup"]}).backup
    default = "aws", content.get("aws_endpoint")
    storages = (
        replace(each, _has_default_endpoint=(each.provider, each.endpoint_url) == default)
        for each in backup.storage
    )
    return replace(backup, storage=tuple(storages))
