"""Find the local data directory and key files, for commands that need no running node.

The order of precedence is flag, environment variable, configuration file, the recorded arguments of
an embedded node, default.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import click

from heroctl_core.base.deferred import dataclass
from heroctl_core.base.files.group_access import reset_data_directory_modes
from heroctl_core.base.files.os_errors import wrap_os_errors
from heroctl_core.base.formatting import shell_quote
from heroctl_core.config.model import DEFAULT_CONFIG_FILE, DEFAULT_DATA_DIR, Config
from heroctl_core.crypto.keys import BackupKey, load_key_file
from heroctl_core.crypto.recipients import Recipient
from heroctl_core.errors import ConfigError, NoKey, UsageError

from ..terminal import output
from .arguments import find_embedded_node

if TYPE_CHECKING:
    from heroctl_core.node.offline.settings import LocalSettings
    from heroctl_core.recovery.applying.restore import Probe
    from heroctl_core.recovery.facts import StoredEnds
    from heroctl_core.snapshot.archive import KeyWrapper

data_dir_option = click.option(
    "--data-dir",
    type=click.Path(path_type=Path),
    envvar="HEROCTL_DATA_DIR",
    help="Data directory of a stopped node (HEROCTL_DATA_DIR).",
)
key_file_option = click.option(
    "--key-file",
    "key_files",
    type=click.Path(path_type=Path),
    multiple=True,
    help="Recovery kit or cluster key file (HEROCTL_KEY_FILE). Can be repeated.",
)
unencrypted_option = click.option(
    "--unencrypted", is_flag=True, help="Allow an unencrypted snapshot, which anyone can read."
)

config_option = click.option(
    "--config",
    "path",
    type=click.Path(path_type=Path),
    envvar="HEROCTL_CONFIG",
    default=DEFAULT_CONFIG_FILE,
    show_default=True,
    help="Path to the node's server.yaml (HEROCTL_CONFIG).",
)


@dataclass(frozen=True, slots=True)
class LocalMachine:
    """The local node's data directory, key files and configuration.

    `config` is None if there is no configuration file, unless a command has taken it from the
    arguments of an embedded node. `is_embedded` means that the node has recorded such arguments.
    """

    data_dir: Path
    key_files: tuple[Path, ...]
    config: Config | None
    is_embedded: bool = False

    @property
    def has_node(self) -> bool:
        """Whether the data directory has a node that belongs to a cluster, or is joining one."""
        from heroctl_core.node.offline.state import is_claimed  # This import is slow.

        return is_claimed(self.data_dir)

    @property
    def knows_no_backups(self) -> bool:
        """Whether the machine has no state, no snapshots and no destination, as a new one does."""
        if self.config is not None and self.config.backup.storage:
            return False
        # These calls do not raise for a user who may not enter the directory.
        has_state = os.access(self.data_dir / "CURRENT", os.F_OK)
        is_hidden = os.path.lexists(self.data_dir) and not os.access(self.data_dir, os.X_OK)
        return not (has_state or is_hidden or any(self.data_dir.glob("backups/*.tar.gz")))

    @property
    def cluster_name(self) -> str:
        """The configured cluster name, or the default name if there is no configuration."""
        return (self.config or Config()).cluster.name

    def require_access(self) -> None:
        """Raise FileFault if this user may not use the node's files, as happens without sudo.

        Such a user sees no destination and no key, so a later error would name the wrong cause.
        """
        with wrap_os_errors(self.data_dir), suppress(FileNotFoundError, NotADirectoryError):
            os.scandir(self.data_dir).close()
        if self.config is None and self.data_dir == DEFAULT_DATA_DIR:
            with wrap_os_errors(DEFAULT_CONFIG_FILE), suppress(FileNotFoundError):
                DEFAULT_CONFIG_FILE.open("rb").close()

    def load_keys(self) -> list[BackupKey]:
        """Load the cluster keys, and then any that the node generated before it was given those.

        Raises:
            NoKey: A key file is unusable.
        """
        keys = [load_key_file(path) for path in self.key_files]
        if not os.access(self.data_dir / "generated_keys.json", os.R_OK):
            return keys
        from heroctl_core.node.keys.generated import unwrap_generated_keys  # This import is slow.

        return [*keys, *unwrap_generated_keys(self.data_dir, keys)]

    def load_encryption_keys(self) -> list[KeyWrapper]:
        """Return the keys that new archives are encrypted for.

        These are the current cluster key and all public keys in `backup.encryption_recipients`.
        """
        from heroctl_core.node.keys.cache import choose_offline_backup_key  # This import is slow.

        own = choose_offline_backup_key(self.data_dir, self.load_keys())
        return [*own, *self.parse_encryption_public_keys()]

    def parse_encryption_public_keys(self) -> list[Recipient]:
        """Return the additional public keys that backups are configured to be encrypted for."""
        backup = None if self.config is None else self.config.backup
        return [] if backup is None else [*map(Recipient.parse, backup.encryption_recipients)]

    def describe_stopped_node(self) -> LocalSettings:
        """Describe the stopped local node for offline operations, including its peers."""
        # This import is slow.
        from heroctl_core.node.offline.settings import LocalSettings

        config = self.config
        if config is None:
            return LocalSettings(self.data_dir, self.load_keys())
        configured_keys = config.backup.encryption_key_file
        # Choose the wrapping key as node/keys/loading.py does. A cluster.key in the data directory
        # is used only if neither of these is set, and a key given for an archive only if the node's
        # own key is missing.
        is_same_node = configured_keys == self.key_files or config.node.data_dir == self.data_dir
        node_key_file = (
            configured_keys[0]
            if configured_keys and is_same_node and configured_keys[0].exists()
            else None
        )
        wrapping = config.secrets.key_file or node_key_file
        is_standalone = self.is_embedded and not config.has_tls
        return LocalSettings(
            self.data_dir,
            self.load_keys(),
            self.parse_encryption_public_keys(),
            wrapping=None if wrapping is None else load_key_file(wrapping),
            node_name=config.node.name,
            cluster_name=config.cluster.name,
            address=None if is_standalone else config.raft.advertised,
            peers=config.raft.peers,
            find_ends=lambda: self._find_stored_ends(config),
            config=config,
            note=output.print_notice,
        )

    def _find_stored_ends(self, config: Config) -> StoredEnds:
        # These imports are slow.
        from heroctl_core.recovery.source.stored_ends import find_stored_ends

        from ..setup.buckets import find_node_buckets

        completed = find_node_buckets(config, self.data_dir)
        return find_stored_ends(completed, self.load_keys(), output.print_notice)

    def build_peer_probe(self, stopped: LocalSettings) -> Probe:
        """Return a function that probes peer addresses with the local node's credentials."""
        from heroctl_core.base.clock import SystemClock
        from heroctl_core.node.restores.probing import probe_peers

        name = stopped.find_cluster_name()
        keys = stopped.load_all_keys()
        return lambda peers: probe_peers(
            peers, name, keys, self.config, SystemClock(), with_empty=True
        )


def resolve_local_machine(
    data_dir: Path | None,
    key_files: tuple[Path, ...] = (),
    config_file: Path | None = None,
    *,
    for_restore: bool = False,
) -> LocalMachine:
    """Resolve the local node's data directory, key files and configuration.

    `for_restore` adds the destinations of an embedded node, for a command that reads them itself.
    A command asks a running node instead if it can, because only that may have the credentials.
    """
    config = _load_config(config_file)
    env_key_file = os.environ.get("HEROCTL_KEY_FILE")
    if not key_files and env_key_file:
        key_files = (Path(env_key_file),)
    is_config_named = bool(config_file or os.environ.get("HEROCTL_CONFIG"))
    if not is_config_named and (directory := _find_unconfigured_data_dir(data_dir, config)):
        reset_data_directory_modes(directory)  # The key may be in there.
        if node := find_embedded_node(directory, key_files, for_restore=for_restore):
            return LocalMachine(directory, node.key_files, node.config, is_embedded=True)
    if not key_files and config is not None:
        key_files = config.backup.encryption_key_file
    if data_dir is None:
        data_dir = config.node.data_dir if config is not None else DEFAULT_DATA_DIR
    reset_data_directory_modes(data_dir)
    if config is not None:
        config = add_shared_config(config, data_dir, key_files, for_restore=for_restore)
    return LocalMachine(data_dir, key_files, config)


def find_owner_of_quarantined(path: Path) -> Path | None:
    """If `path` is a quarantined generation, return the data directory that knows its key.

    A copy outside any data directory is its own owner. No node writes to either, so reading it
    needs no lock. A directory in generations/ may be in use, and gives None as any other path does.

    Raises:
        UsageError, FileFault: The path is meant to be one, but is mistyped or unreadable. The
            caller might otherwise save the running cluster instead.
    """
    path = Path(os.path.realpath(path))
    if os.access(path / "header.json", os.F_OK):
        if path.parent.name == "generations":
            return None
        return path.parent.parent if _is_data_directory(path.parent.parent) else path
    quarantine = next((each for each in (path, path.parent) if each.name == "quarantine"), None)
    if quarantine is None or _is_data_directory(path):
        return None
    with wrap_os_errors(quarantine):
        kept = sorted(map(shell_quote, quarantine.iterdir()))
    raise UsageError(
        f"{path} is not a quarantined generation",
        hint=f"pass one of these as --data-dir: {', '.join(kept)}"
        if kept
        else "this node has none",
    )


def _is_data_directory(path: Path) -> bool:
    return os.access(path / "node.json", os.F_OK)


def _find_unconfigured_data_dir(data_dir: Path | None, default: Config | None) -> Path | None:
    """Return the selected data directory, unless it is that of the default server.yaml."""
    selected = data_dir or os.environ.get("HEROCTL_DATA_DIR")
    if default is None:
        return Path(selected or DEFAULT_DATA_DIR)
    if not selected or os.path.realpath(selected) == os.path.realpath(default.node.data_dir):
        return None
    return Path(selected)


def add_shared_config(
    config: Config,
    data_dir: Path | None = None,
    key_files: tuple[Path, ...] = (),
    *,
    for_restore: bool = False,
) -> Config:
    """Return `config` completed with the data directory's copy of the shared configuration."""
    if not config.cluster.shared:
        return config
    from heroctl_core.recovery.shared_config import (  # This import is slow.
        apply_stored_shared_config,
    )

    return apply_stored_shared_config(
        config, data_dir, key_files, output.warn, for_restore=for_restore
    )


def load_readable_keys(key_files: tuple[Path, ...]) -> list[BackupKey]:
    """Load the usable cluster keys, and warn about each key file that cannot be read.

    This is for commands that also work without a key.
    """
    try:
        paths = resolve_local_machine(None, key_files).key_files
    except ConfigError as error:
        output.warn(error.message)
        return []
    keys = []
    for path in paths:
        try:
            keys.append(load_key_file(path))
        except NoKey as error:
            output.warn(error.message)
    return keys


def _load_config(config_file: Path | None) -> Config | None:
    """Load the specified configuration file, or the default one if it is readable."""
    path = config_file or os.environ.get("HEROCTL_CONFIG")
    if not path and not os.access(DEFAULT_CONFIG_FILE, os.R_OK):
        return None
    from heroctl_core.config.load import load_for_command

    return load_for_command(path or DEFAULT_CONFIG_FILE)
