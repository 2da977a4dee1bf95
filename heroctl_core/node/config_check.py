"""Try a reload of server.yaml in the running node, without applying anything.

`heroctl config check` usually runs as root. Only the node itself has the user, sandbox and
environment in which the reload will run.
"""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from ..base.clock import SystemClock
from ..base.files.os_errors import wrap_os_errors
from ..config.flatten import merge_reloadable
from ..config.load import list_unset_keys, load, load_for_command
from ..config.model import Config
from ..crypto.keys import BackupKey
from ..errors import HeroctlError, NoKey
from ..responses.cluster import ConfigCheckJson
from .keys.files import find_missing_key
from .keys.loading import read_credentials
from .monitoring.unreadable_files import list_unreadable_files


def check_config_file(
    path: Path | None, running: Config, add_shared: Callable[[Config], Config], key: BackupKey
) -> ConfigCheckJson:
    """Return what a reload of the node's own configuration file would find.

    Args:
        path: The file that the node reloads, if it has one. It never comes from a request.
        running: The node's own configuration.
        add_shared: Completes a configuration with the shared one.
        key: The node's secrets key, from which `tls.auto` derives its certificate.
    """
    result = ConfigCheckJson(file=None, error=None, hint=None, unset_keys=[], warnings=[])
    if path is None:
        return result
    result["file"] = str(path)
    try:
        result["unset_keys"] = list_unset_keys(path)
        if result["unset_keys"]:
            with suppress(HeroctlError):  # The strict attempt below reports the error.
                result["warnings"] = _list_file_warnings(add_shared(load_for_command(path)))
        edited = load(path)
        result["warnings"] = _list_file_warnings(add_shared(edited))
        reloaded = add_shared(merge_reloadable(running, edited))
        read_credentials(reloaded, SystemClock(), key)
        _check_backup_directory(reloaded)
        result["warnings"] += _check_key_files(running, edited)
    except HeroctlError as error:
        result["error"] = error.message
        result["hint"] = error.hint
    return result


def _list_file_warnings(config: Config) -> list[str]:
    return list_unreadable_files(config, with_startup_files=True)


def _check_backup_directory(config: Config) -> None:
    """Raise FileFault if the backups would not start, because their directory is unusable."""
    directory = config.node.data_dir / "backups"
    if config.backup.enabled and os.path.lexists(directory):
        with wrap_os_errors(directory):
            os.scandir(directory).close()


def _check_key_files(running: Config, edited: Config) -> list[str]:
    """Raise NoKey if a key file in use is unusable, and return a warning for a new one.

    systemd may pass a new file as a credential, which the service receives only when it starts.
    """
    try:
        find_missing_key(edited)
    except NoKey:
        has_same_backup_keys = (
            edited.backup.encryption_key_file == running.backup.encryption_key_file
        )
        if has_same_backup_keys and edited.secrets == running.secrets:
            raise
        return ["a restart is needed: the running node cannot read its new key files"]
    return []
