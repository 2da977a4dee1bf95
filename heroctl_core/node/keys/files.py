"""Notice that a node's key files no longer hold the keys that it uses.

A node reads its keys only at startup. An overwritten file would therefore go unnoticed until the
next start, when the copy in memory is gone too.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final

from ...base.files.os_errors import wrap_os_errors
from ...base.files.secret_files import resolve_credential_path
from ...config.model import Backup, Cluster, Config, Node, Tls
from ...crypto.keys import list_key_ids, load_key_file
from ...errors import Damaged, FileFault, NoKey, WrongKey
from ...raft.datadir.checks import CLUSTER_KEY, KEY_STATE_FILE
from ...raft.datadir.identity import read_identity
from .cache import read_key_cache
from .generated import load_generated_keys

_BARE_KEY_MAX_BYTES: Final = 65  # This is one line of hex digits. A kit is longer.


def describe_embedded_node(data_dir: Path, key_file: Path | None) -> Config | None:
    """Return the names and the key file of the node in `data_dir`, or None if there is no node.

    A node that was opened without a `key_file` has generated one in its directory.
    """
    with wrap_os_errors(data_dir):
        if (identity := read_identity(data_dir)) is None:
            return None
    key_files = (key_file,) if key_file else tuple(filter(Path.exists, [data_dir / CLUSTER_KEY]))
    return Config(
        Cluster(identity.cluster_name),
        Node(identity.node_name, data_dir),
        tls=Tls(auto=bool(key_files)),
        backup=Backup(encryption_key_file=key_files),
    )


def find_missing_key(config: Config) -> WrongKey | None:
    """Return an error if `config` names key files, but not the key with which the node last ran.

    Raises:
        NoKey: A key file is unusable.
    """
    data_dir = config.node.data_dir
    if (problem := _describe_missing_key(data_dir, _list_key_files(config))) is None:
        return None
    way_out = "put the key back from your vault or another node"
    if config.secrets.key_file is None:
        way_out += ": heroctl key install KIT"
    return WrongKey(
        problem,
        hint=f"{way_out}; if the key is lost and the cluster has no secrets, give up its backups: "
        f"stop the node and delete {data_dir / KEY_STATE_FILE}",
    )


def _describe_missing_key(
    data_dir: Path, paths: Sequence[Path], backup_key_id: str | None = None
) -> str | None:
    if not paths or (state := read_key_cache(data_dir)) is None:
        return None
    given = [*map(load_key_file, paths)]
    held = list_key_ids([*given, *load_generated_keys(data_dir, given)])
    for key_id in (state.presented, backup_key_id):
        if key_id and key_id not in held:
            files = ", ".join(map(str, paths))
            found = "found: " + ", ".join(held)
            return f"the node in {data_dir} uses key {key_id}, which is not in {files} ({found})"
    return None


def _list_key_files(config: Config) -> list[Path]:
    paths = (*config.backup.encryption_key_file, config.secrets.key_file)
    return list(dict.fromkeys(filter(None, paths)))


class KeyFileMonitor:
    """A check that a running node would find its keys again after a restart. Thread-safe.

    Under systemd, the node reads a copy that was made at startup, and may not open the original.
    It then reports an original that was deleted, or overwritten in place with a bare key. `heroctl
    key install` and configuration management replace the file instead, which ends the report.
    """

    def __init__(self, config: Config, get_backup_key_id: Callable[[], str | None]) -> None:
        self._get_backup_key_id = get_backup_key_id
        # A program that embeds the node may change its working directory.
        self._data_dir = config.node.data_dir.absolute()
        self._paths = [path.absolute() for path in _list_key_files(config)]
        self._lock = threading.Lock()
        self._originals = {
            path: path.stat()
            for path in self._paths
            if resolve_credential_path(path) != path and os.access(path, os.F_OK)
        }

    def find_problem(self) -> str | None:
        """Describe what has happened to the node's key files."""
        backup_key_id = self._get_backup_key_id()
        try:
            if problem := _describe_missing_key(self._data_dir, self._paths, backup_key_id):
                return problem
        except NoKey as error:
            return None if _is_read_failure(error) else error.message
        except Damaged as error:
            return error.message
        except FileFault:
            return None  # The wrapped keys may be intact, as `_is_read_failure` explains.
        with self._lock:
            return next(filter(None, map(self._check_original, self._originals)), None)

    def _check_original(self, path: Path) -> str | None:
        rescue = f"until the service stops, its key is still in {resolve_credential_path(path)}"
        try:
            before = self._originals[path]
            now = path.stat()
        except FileNotFoundError:
            return f"{path} was deleted; {rescue}"
        except OSError:
            return None
        if now.st_ino != before.st_ino or now.st_size > _BARE_KEY_MAX_BYTES:
            self._originals[path] = now
        elif now.st_mtime_ns != before.st_mtime_ns:
            return f"{path} was overwritten, and only root can check its content; {rescue}"
        return None


def _is_read_failure(error: NoKey) -> bool:
    """Check whether the file may be intact, as when the process has run out of descriptors."""
    cause = error.__cause__.__cause__ if error.__cause__ else None
    return isinstance(cause, OSError) and not isinstance(cause, FileNotFoundError)
