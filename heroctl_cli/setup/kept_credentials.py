"""Put the bucket credentials given to `heroctl recover` into the recovered configuration."""

from __future__ import annotations

from dataclasses import replace

from heroctl_core.config.destinations import format_destination, format_recover_command, is_among
from heroctl_core.config.model import Config, Storage
from heroctl_core.config.shared import SharedConfig, find_overriding_blocks
from heroctl_core.errors import UsageError


def keep_credentials(shared: SharedConfig, given: Storage) -> SharedConfig:
    """Return `shared` with the credentials of `given` for the destination at the same location.

    Raises:
        UsageError: The shared configuration has no such destination.
    """
    storages = shared.backup.storage
    if not is_among(given, storages):
        commands = [format_recover_command(each) for each in storages if each.type == "s3"]
        other = f", or use it with {' or '.join(commands)}" if commands else ""
        raise UsageError(
            f"--keep-s3-credentials: {format_destination(given)} is not a destination in the "
            "recovered shared configuration",
            hint=f"omit the option{other}",
        )
    updated = tuple(
        copy_credentials(given, each) if is_among(each, [given]) else each for each in storages
    )
    return replace(shared, backup=replace(shared.backup, storage=updated))


def check_uses_shared_destinations(edited: Config | None) -> None:
    """Raise UsageError if an edited server.yaml would make the node ignore the kept credentials."""
    if edited is not None and "backup" in find_overriding_blocks(edited):
        raise UsageError(
            "--keep-s3-credentials would have no effect on this node: the backup block in its "
            "server.yaml replaces the shared one",
            hint="remove backup.enabled and backup.storage from that file, or omit the option",
        )


def describe_kept_credentials(given: Storage) -> str:
    """Return the plan's warning, because a recovery proves only that the credentials can read."""
    credentials = "the given access key" if given.access_key_id else "each machine's IAM role"
    return (
        f"backups to {format_destination(given)} will use {credentials}, "
        "which needs permission to write there"
    )


def copy_credentials(source: Storage, target: Storage) -> Storage:
    """Return `target` with the access key that was given for `source`, or without any."""
    return replace(
        target,
        access_key_id=source.access_key_id,
        access_key_id_file=None,
        secret_access_key=source.secret_access_key,
        secret_access_key_file=None,
    )
