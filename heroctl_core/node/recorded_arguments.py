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
from ..config.model import Backup, Config, Node, Raft, Storage, Tls
from ..config.s3_providers import get_provider
from ..config.shared import SharedConfig, parse_blocks, serialize_blocks
from ..crypto.keys import BackupKey
from ..crypto.sealed import decrypt_with_key, encrypt_with_key
from ..errors import Damaged, HeroctlError
from ..raft.datadir.checks import ARGUMENTS_FILE
from ..raft.datadir.identity import read_json, write_json

_LABEL: Final = "heroctl arguments v1"
_REWRITE_HINT: Final = "the node writes it again when it starts"
_ENDPOINT_VARIABLES: Final = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL")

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
            parse_blocks({"backup": content["backup"]}).backup,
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
        return tuple(
            _add_aws_defaults(storage, content.get("aws_region"), content.get("aws_ca_file"))
            for storage in parse_blocks({"backup": content["backup"]}).backup.storage
        )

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


def record_arguments(config: Config, data_dir: Path, key: BackupKey) -> None:
    """Write the record, or delete it if the node has a configuration. A failure is only logged."""
    path = data_dir / ARGUMENTS_FILE
    if config._is_from_arguments:
        try:
            write_json(path, _serialize(config, key))
            return
        except (HeroctlError, UnicodeError) as error:
            log.warning("commands will need HEROCTL_KEY_FILE, because of %s: %s", path, error)
    # An outdated record would make a restore use a former key or destination.
    with suppress(OSError):
        path.unlink()


def _serialize(config: Config, key: BackupKey) -> dict[str, str | None]:
    if not config.backup.encryption_key_file:
        return {"key_file": None, "sealed": ""}
    key_file = config.backup.encryption_key_file[0].absolute()
    content = {
        "name": config.node.name,
        "listen": config.raft.listen if config.tls.auto else None,
        "advertise": config.raft.advertise,
        "peers": dict(config.raft.peers),
        "backup": _serialize_backup(config.backup),
        "recipients": list(config.backup.encryption_recipients),
        "aws_region": _find_aws_region(config.backup),
        "aws_ca_file": os.environ.get("AWS_CA_BUNDLE"),
    }
    sealed = encrypt_with_key(pack(content), key, _LABEL, os.fsencode(key_file))
    return {"key_file": str(key_file), "sealed": sealed.hex()}


def _find_aws_region(backup: Backup) -> str | None:
    """Return the region that the S3 client takes from the service's environment."""
    region = os.environ.get("AWS_DEFAULT_REGION")
    has_bucket = any(storage.type == "s3" for storage in backup.storage)
    if region or not (has_bucket and os.environ.get("AWS_REGION")):
        return region
    # This import loads boto3, which knows whether a profile takes precedence over AWS_REGION.
    from ..backup.storage.s3_client import find_default_region

    return find_default_region()


def _serialize_backup(backup: Backup) -> object:
    resolved = replace(backup, storage=tuple(map(_resolve_endpoint, backup.storage)))
    return serialize_blocks(SharedConfig(resolved), with_secrets=True)["backup"]


def _resolve_endpoint(storage: Storage) -> Storage:
    """Add the endpoint from the service's environment, which an operator's shell may not have.

    A restore would otherwise look for a bucket of the same name at AWS.
    """
    is_ignored = os.environ.get("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "").lower() == "true"
    has_own = storage.endpoint_url is not None or storage.provider not in (None, "aws")
    if storage.type != "s3" or has_own or is_ignored:
        return storage
    endpoint = next(filter(None, map(os.environ.get, _ENDPOINT_VARIABLES)), None)
    if endpoint is None:
        return storage
    # With only an endpoint, MinIO's default region would replace that of the environment.
    return replace(storage, endpoint_url=endpoint, provider="aws")


def _add_aws_defaults(storage: Storage, region: str | None, ca_file: str | None) -> Storage:
    """Add the region and the CA where the S3 client has taken them from the environment."""
    if storage.type != "s3":
        return storage
    if not (storage.region or get_provider(storage.provider, storage.endpoint_url).region):
        storage = replace(storage, region=region)
    if ca_file and storage.ca_file is None:
        storage = replace(storage, ca_file=Path(ca_file))
    return storage
