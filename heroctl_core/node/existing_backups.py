"""Find the backups that forbid an empty node to found a cluster, and say how to continue.

A new cluster beside those backups would answer as if their data had never existed.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from ..backup.inventory.catalog import open_location
from ..backup.naming.names import parse_archive_name
from ..backup.storage.directory import METADATA_DIR
from ..backup.storage.factory import CHANGES, CLAIMS
from ..base.files.os_errors import wrap_os_errors
from ..base.formatting import shell_quote
from ..config.destinations import format_destination, format_recover_command
from ..config.model import DEFAULT_CONFIG_FILE, Config, Storage
from ..errors import HeroctlError, RecoveryError, StorageError
from ..recovery.automatic.destinations import read_destinations

_SUBDIRECTORIES: Final = (METADATA_DIR, CHANGES.rstrip("/"), CLAIMS.rstrip("/"))


@dataclass(frozen=True, slots=True)
class ExistingBackups:
    """The destinations with snapshots of the configured cluster, offsite ones first.

    `are_deleted` means that the snapshots are only former versions in a versioned bucket.
    """

    config: Config
    storages: Sequence[Storage]
    are_deleted: bool

    def describe(self) -> str:
        """Say that the backups exist, as part of a sentence."""
        kind = "former versions of deleted backups" if self.are_deleted else "backups"
        places = ", ".join(map(format_destination, self.storages))
        return f"there are {kind} of cluster {self.config.cluster.name} at {places}"

    def advise(self, *, is_running: bool) -> str:
        """Say how to restore the backups, and how to start without them.

        `is_running` marks a member that keeps running while it waits for its peers.
        """
        restore = self._advise_member() if is_running else f"run: {self._format_restore()}"
        return f"if the old machines are permanently gone, {restore}; {self._advise_fresh_start()}"

    def _advise_member(self) -> str:
        config = self.config
        if self.are_deleted or not (config._is_from_arguments or config._path):
            return f"stop one member and run there: {self._format_recover()}"
        heroctl = _format_local_command(config)
        return (
            f"run on this member only: {heroctl} snapshot restore --latest --force-bootstrap, "
            f"then {heroctl} cluster resume --others-destroyed"
        )

    def _format_restore(self) -> str:
        if self.are_deleted or self.config._path is None:
            return self._format_recover()
        return f"{_format_local_command(self.config)} snapshot restore --latest --others-destroyed"

    def _format_recover(self) -> str:
        """Return the command that needs no configuration file."""
        config = self.config
        words = ["--cluster", config.cluster.name]
        # The last key file is the one that the restored node uses.
        for key_file in reversed(config.backup.encryption_key_file):
            words += ["--key-file", str(key_file.absolute())]
        words += ["--data-dir", str(config.node.data_dir.absolute()), "--others-destroyed"]
        return f"{format_recover_command(self.storages[0])} {shlex.join(words)}"

    def _advise_fresh_start(self) -> str:
        name = self.config.cluster.name
        moves = [_format_move(each.path, name) if each.path else None for each in self.storages]
        if not all(moves):
            return "to start empty instead, change the destination to an unused prefix or directory"
        command = " && ".join(filter(None, moves))
        return f"to set the backups aside and start empty instead, run: {command}"


def find_existing_backups(config: Config) -> ExistingBackups | None:
    """Return the backups of a cluster with the configured name, or None if there are none.

    A write-only destination is skipped, because it can never be checked.

    Raises:
        StorageError: No backups were found, but a destination cannot be read.
    """
    storages = sorted(config.backup.storage, key=lambda storage: not storage.offsite)
    readings = read_destinations([*map(open_location, storages)], config.cluster.name, keys=())
    pairs = list(zip(storages, readings, strict=True))
    if current := [storage for storage, reading in pairs if reading.has_snapshot]:
        return ExistingBackups(config, current, are_deleted=False)
    for reading in readings:
        if reading.error is not None and not reading.is_write_only:
            raise _build_unreadable_error(config, reading.name, reading.error)
    if deleted := [storage for storage, reading in pairs if reading.has_only_deleted_snapshots]:
        return ExistingBackups(config, deleted, are_deleted=True)
    return None


def refuse_beside_backups(config: Config) -> None:
    """Check that a node without peers may found a cluster in its empty data directory.

    Raises:
        RecoveryError: A destination has backups of a cluster with this name.
        StorageError: A destination cannot be read. A service manager may try again.
    """
    if (backups := find_existing_backups(config)) is not None:
        raise RecoveryError(
            f"{config.node.data_dir} is empty, but {backups.describe()}",
            hint=backups.advise(is_running=False),
        )


def _build_unreadable_error(config: Config, destination: str, error: HeroctlError) -> StorageError:
    unreadable = StorageError(
        f"no cluster was created, because destination {destination} may have backups of cluster "
        f"{config.cluster.name} and cannot be read: {error._describe_at(destination)}",
        hint=error.hint or "repair the access",
    )
    unreadable.__cause__ = error
    return unreadable


def _format_local_command(config: Config) -> str:
    """Return the start of a command that acts on this node, in any shell and directory."""
    if config._path is None:
        return f"env HEROCTL_DATA_DIR={shell_quote(config.node.data_dir.absolute())} heroctl"
    if config._path == DEFAULT_CONFIG_FILE:
        return "heroctl"
    return f"env HEROCTL_CONFIG={shell_quote(config._path)} heroctl"


def _format_move(directory: Path, cluster: str) -> str | None:
    """Return the command that moves the backups into a new subdirectory, and no other files.

    Return None if the directory also has another cluster's backups, which share its subdirectories.
    """
    with wrap_os_errors(directory):
        names = {path.name for path in directory.iterdir()}
    if any(parsed.cluster != cluster for parsed in map(parse_archive_name, names) if parsed):
        return None
    subdirectories = [name for name in _SUBDIRECTORIES if name in names]
    moved = " ".join([f"heroctl-{shell_quote(cluster)}-*", *subdirectories])
    return f'(cd {shell_quote(directory.absolute())} && mv {moved} "$(mktemp -d old.XXXXXX)")'
