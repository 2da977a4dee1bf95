"""Create the storage adapter for a destination configured in server.yaml."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from ...config.model import Storage as StorageConfig
from ...config.s3_providers import check_bucket
from ...errors import ConfigError
from .base import BackupStorage
from .directory import DirectoryStorage
from .s3 import DEFAULT_RETRY_POLICY, S3Storage
from .s3_errors import S3RetryPolicy

CHANGES: Final = "changes/"
CLAIMS: Final = "claims/"


def open_storage(
    config: StorageConfig, retry_policy: S3RetryPolicy = DEFAULT_RETRY_POLICY
) -> BackupStorage:
    """Return the snapshot storage that `config` describes. No request is made until it is used."""
    return _create_storage_adapter(config, "", retry_policy)


def open_segment_storage(
    config: StorageConfig, retry_policy: S3RetryPolicy = DEFAULT_RETRY_POLICY
) -> BackupStorage:
    """Return a destination's storage for change segments.

    It is a subdirectory of the snapshot storage, so snapshot listings do not include it.
    """
    return _create_storage_adapter(config, CHANGES, retry_policy)


def open_claim_storage(
    config: StorageConfig, retry_policy: S3RetryPolicy = DEFAULT_RETRY_POLICY
) -> BackupStorage:
    """Return the subdirectory of a destination in which recoveries claim their timelines."""
    return _create_storage_adapter(config, CLAIMS, retry_policy)


def _create_storage_adapter(
    config: StorageConfig, subdirectory: str, retry_policy: S3RetryPolicy
) -> BackupStorage:
    if config.type == "local" and config.path is not None:
        # Retention deletes thousands of change segments, and again any that reappear after a power
        # failure.
        syncs_deletions = subdirectory != CHANGES
        return DirectoryStorage(
            config.name, config.path, subdirectory, syncs_deletions=syncs_deletions
        )
    if config.type == "s3" and config.bucket:
        try:
            check_bucket(config.bucket)
        except ValueError as error:
            raise ConfigError(f"backup.storage: {config.name}: {error}") from error
        return S3Storage(replace(config, prefix=config.prefix + subdirectory), retry_policy)
    raise ConfigError(
        f"backup.storage: {config.name} is not a valid destination of type {config.type}"
    )
