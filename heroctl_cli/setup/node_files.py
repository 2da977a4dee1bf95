"""Check and write the key file and server.yaml of a node that is being set up.

A command first checks everything and then writes the key, server.yaml and the node's state, in
this order. Each write is atomic and accepts its own earlier result, so repeating a killed command
finishes it. A state therefore belongs to an earlier attempt only if server.yaml does too.

After a power failure, the server may start before the command is repeated. The write that makes
the node part of a cluster must therefore come last.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from heroctl_core.base.files.atomic import AtomicFile, create_directory
from heroctl_core.base.files.os_errors import wrap_os_errors
from heroctl_core.config import model
from heroctl_core.config.documents import read_documents, read_text_file
from heroctl_core.config.peers import name_peers
from heroctl_core.config.yaml_text import dump
from heroctl_core.crypto.key_state import KeyState
from heroctl_core.crypto.keys import BackupKey, format_key_file, list_key_ids, load_key_file
from heroctl_core.errors import FileFault, RecoveryError, WrongKey
from heroctl_core.node.keys.cache import write_key_cache
from heroctl_core.node.offline.settings import LocalSettings
from heroctl_core.node.offline.state import DataDirStage, classify_data_dir

from .keys import merge_kits, read_key_option

KEY_FILE_NAME: Final = "backup.key"
_CONFIG_MODE: Final = 0o644  # The file is written without a secret.
_HEAD: Final = "# The configuration of this HeroCtl node. To list all keys: heroctl config show\n"


@dataclass(frozen=True, slots=True)
class NodeFiles:
    """The absolute paths of a node's files.

    `surviving` is the content of a server.yaml from before the data directory was lost.
    """

    config_file: Path
    data_dir: Path
    surviving: model.Config | None = None

    @property
    def key_file(self) -> Path:
        """The path of the cluster key, by default next to server.yaml."""
        if self.surviving is not None:
            return self.surviving.backup.encryption_key_file[0]
        return self.config_file.with_name(KEY_FILE_NAME)

    @property
    def has_state(self) -> bool:
        """Whether the data directory belongs to a cluster."""
        with wrap_os_errors(self.data_dir):
            return (self.data_dir / "CURRENT").exists()

    @property
    def has_sample_config(self) -> bool:
        """Whether server.yaml has only the installer's values, so it may be replaced."""
        samples = [
            [{"cluster": {"name": "heroctl"}, "backup": {"encryption_key_file": str(key_file)}}]
            for key_file in (model.DEFAULT_CONFIG_FILE.with_name(KEY_FILE_NAME), self.key_file)
        ]
        return self._read_config_values() in samples

    @property
    def edited_config(self) -> model.Config | None:
        """The surviving configuration if the operator has edited its file, which must be kept."""
        if (config := self.surviving) is None:
            return None
        # Loading fills in raft.advertise from the node's own entry among the peers.
        unadvertised = replace(config, raft=replace(config.raft, advertise=None))
        return (
            None if self._was_written_for(config) or self._was_written_for(unadvertised) else config
        )

    def _was_written_for(self, config: model.Config) -> bool:
        addresses = _find_peer_addresses(self._read_config_values())
        return read_text_file(self.config_file) == _format_config(config, addresses)

    def _read_config_values(self) -> list[Any]:
        documents = read_documents(read_text_file(self.config_file), name=str(self.config_file))
        return [document.value for document in documents]

    def check_usable(self, result: DataDirStage) -> None:
        """Raise an error unless the paths can be written and the data directory can be used.

        It must be empty or at the stage `result`, where an earlier attempt would have left it.
        """
        for directory in (self.config_file.parent, self.data_dir):
            check_writable(directory, "--config DIR/server.yaml")
        if classify_data_dir(self.data_dir) not in (DataDirStage.EMPTY, result):
            raise self.build_existing_state_error()

    def build_existing_state_error(self) -> RecoveryError:
        """Return the refusal to set up a node over the state in the data directory."""
        if not self.has_state:
            return RecoveryError(
                f"{self.data_dir} already belongs to a node that waits for its cluster: nothing "
                "was changed",
                hint="stop its server, and repeat this command",
            )
        return RecoveryError(
            f"{self.data_dir} already belongs to a node: nothing was changed",
            hint="start its server if it is not running. To replace its state, use heroctl "
            "snapshot restore FILE; to set up a new node, stop it and move the directory aside. "
            "Provisioning scripts pass --if-needed to init and join",
        )

    def load_key(self, given: Sequence[BackupKey], newest_ids: Sequence[str] = ()) -> BackupKey:
        """Return the keys `given` as one kit, or else the installed key, or else ask for one.

        `newest_ids` orders unrelated keys; see `merge_kits`.

        Raises:
            WrongKey: A key is installed that the given kit does not contain.
        """
        if not self.key_file.exists():
            return merge_kits(given or [read_key_option("-")], newest_ids)
        installed = load_key_file(self.key_file)
        present = set(list_key_ids([installed]))
        offered = set(list_key_ids(given))
        if offered > present:
            return merge_kits(given, newest_ids)
        if missing := offered - present:
            raise WrongKey(
                f"{self.key_file} has key {installed.key_id}, but key {min(missing)} was given",
                hint="a key is never overwritten, because archives may need it: move it aside",
            )
        return installed

    def check_config(self, config: model.Config) -> model.Config:
        """Check that `config` may be written, and return it with the peers of the existing file.

        Raises:
            RecoveryError: server.yaml has other settings or was edited, or the data directory has
                a state that was not set up with this configuration.
        """
        if self.config_file.exists():
            if self._was_written_for(config):
                return add_peers(config, _find_peer_addresses(self._read_config_values()))
            if self.surviving is None and not self.has_sample_config:
                raise self._build_other_settings_error()
        if self.has_state:
            raise self.build_existing_state_error()
        return config

    def check_cluster_name(self, cluster: str) -> None:
        """Raise RecoveryError if a surviving server.yaml belongs to another cluster."""
        if self.surviving is not None and self.surviving.cluster.name != cluster:
            raise self._build_other_settings_error()

    def _build_other_settings_error(self) -> RecoveryError:
        return RecoveryError(
            f"{self.config_file} exists and has other settings: nothing was changed",
            hint="repeat the command that wrote it, or move it aside",
        )

    def describe_node(self, config: model.Config, key: BackupKey) -> LocalSettings:
        """Describe the node for offline operations, whether or not its key is installed yet."""
        return LocalSettings(
            self.data_dir,
            [key],
            wrapping=key,
            node_name=config.node.name,
            cluster_name=config.cluster.name,
            address=config.raft.advertised,
            peers=config.raft.peers,
        )

    def write(self, key: BackupKey, config: model.Config, state: KeyState) -> None:
        """Install the key, the `state` in which the node starts with it, and server.yaml.

        `config` is the result of `check_config`.
        """
        create_directory(self.config_file.parent)
        present = list_key_ids([load_key_file(self.key_file)]) if self.key_file.exists() else []
        if present != (key_ids := list_key_ids([key])):
            keeps_all = bool(present) and set(present).issubset(key_ids)
            with AtomicFile(self.key_file, overwrite=keeps_all) as file:
                file.write(format_key_file(key))
                file.keep_owner()
        create_directory(self.data_dir)
        write_key_cache(self.data_dir, state)
        if self.edited_config is not None:
            return
        text = _format_config(config, [config.raft.advertised, *config.raft.peers.values()])
        with wrap_os_errors(self.config_file):
            mode = self._choose_config_mode()
        with AtomicFile(self.config_file, mode=mode) as file:
            file.write(text.encode())
            file.keep_owner()

    def _choose_config_mode(self) -> int:
        """Return the existing mode of server.yaml, unless the node could not read it then."""
        if not self.config_file.exists():
            return _CONFIG_MODE
        file = self.config_file.stat()
        if self.data_dir.exists():
            directory = self.data_dir.stat()  # It belongs to the node's user.
            is_group_readable = file.st_gid == directory.st_gid and file.st_mode & stat.S_IRGRP
            if directory.st_uid not in (0, file.st_uid) and not is_group_readable:
                return _CONFIG_MODE
        return stat.S_IMODE(file.st_mode) & ~stat.S_IWOTH


def check_writable(directory: Path, option: str) -> None:
    """Raise FileFault unless `directory` can be written or created. `option` selects another."""
    existing = next(path for path in (directory, *directory.parents) if os.path.lexists(path))
    hint = f"choose another directory: {option}"
    if not existing.is_dir():
        raise FileFault(f"cannot write to {existing}: not a directory", hint=hint)
    if not os.access(existing, os.W_OK | os.X_OK):
        raise FileFault(
            f"cannot write to {existing}: permission denied", hint=f"use sudo, or {hint}"
        )


def add_peers(config: model.Config, addresses: Iterable[str]) -> model.Config:
    """Return `config` with these Raft addresses among its peers, except for the node's own."""
    others = {*config.raft.peers.values(), *addresses} - {config.raft.advertised, ""}
    return replace(config, raft=replace(config.raft, peers=name_peers(sorted(others))))


def _find_peer_addresses(documents: list[Any]) -> list[str]:
    match documents:
        case [{"raft": {"peers": [*addresses]}}]:
            return [str(address) for address in addresses]
    return []


def _format_config(config: model.Config, peers: list[str]) -> str:
    cluster = config.cluster
    raft = config.raft
    advertise = {"advertise": raft.advertise} if raft.advertise else {}
    blocks: dict[str, Any] = {
        "cluster": {"name": cluster.name, "bootstrap_expect": 0, "shared": cluster.shared},
        "node": {"name": config.node.name, "data_dir": str(config.node.data_dir)},
        "raft": {"listen": raft.listen, **advertise, "peers": peers},
        "api": {"listen": config.api.listen},
        "tls": {"auto": True},
        "backup": {"encryption_key_file": str(config.backup.encryption_key_file[0])},
    }
    return _HEAD + dump(blocks)
