"""The adapter for each kind of destination that server.yaml can name."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ...config.model import Storage as StorageConfig
from ...config.s3_providers import check_bucket
from ...errors import ConfigError
from .base import Storage
from .directory import DirectoryStorage
from .s3 import PATIENCE, S3Storage
from .s3_errors import Patience

CHANGES: Final = "changes/"


def open_storage(config: StorageConfig, patience: Patience = PATIENCE) -> Storage:
    """The destination that `config` describes. Nobody is called before it is used."""
    return _open(config, "", patience)


def open_changes(config: StorageConfig, patience: Patience = PATIENCE) -> Storage:
    """Where the same destination keeps the changes between two snapshots: one folder below, which
    no listing of the snapshots enters."""
    return _open(config, CHANGES, patience)


def _open(config: StorageConfig, folder: str, patience: Patience) -> Storage:
    if config.type == "local" and config.path is not None:
        return DirectoryStorage(config.name, config.path, folder)
    if config.type == "s3" and config.bucket:
        try:
            check_bucket(config.bucket)
        except ValueError as error:
            raise ConfigError(f"backup.storage: {config.name}: {error}") from error
        return S3Storage(replace(config, prefix=config.prefix + folder), patience)
    raise ConfigError(f"backup.storage: {config.name} has the type {config.type}")
