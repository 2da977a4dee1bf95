"""Pass the arguments of `connect` that may hold secrets to the node's process.

A request has only the digest of a `backup` mapping and of each alert channel. Callers of any
release therefore compare and copy them like other arguments. The values are sealed in a file of
their own, with the caller's key file, or with a generated key if it has none.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, Final

from ...base.hidden_values import HiddenBytes, hide_settings
from ...config.arguments import load_alert_function, normalize_alerts, normalize_backup
from ...crypto.keys import BackupKey, generate_key_file, load_key_file
from ...crypto.sealed import decrypt_with_key, encrypt_with_key
from ...errors import ConfigError, NodeFault
from ..keys.cache import choose_offline_backup_key
from .run_directory import NodeRequest, RunDirectory, compute_digest

_LABEL: Final = "heroctl worker arguments v1"

log = logging.getLogger("heroctl.workers")


class SealedArguments:
    """One caller's validated `backup` and `alerts`, with digests in place of the mappings.

    Attributes:
        backup: The request's `backup`. A plain destination has no secret, and stays as it is.
        alerts: The request's `alerts`: digests, and functions as `module:attribute`.
    """

    def __init__(self, backup: object, alerts: object) -> None:
        """Raise ConfigError for a function that the node's process could not import."""
        self._values: dict[str, object] = {}
        if isinstance(backup, Mapping):
            backup = self._replace_with_digest(normalize_backup(backup))
        self.backup = backup
        self.alerts = [
            self._replace_with_digest(entry)
            if isinstance(entry, dict)
            else _check_importable(entry, f"alerts[{index}]")
            for index, entry in enumerate(normalize_alerts(alerts))
        ]

    def store(
        self, directory: RunDirectory, key_file: str | Path | None, in_use: Iterable[NodeRequest]
    ) -> None:
        """Seal the values, and delete those that no request `in_use` has. Needs `lock_callers`."""
        stored = directory.read_sealed()
        needed = {digest for request in in_use for digest in _list_digests(request)}
        sealed = {digest: text for digest, text in stored.items() if digest in needed}
        for digest, value in self._values.items():
            key = _load_sealing_key(directory, key_file)
            plaintext = HiddenBytes(json.dumps(value).encode())
            sealed[digest] = encrypt_with_key(plaintext, key, _LABEL, digest.encode()).hex()
        if sealed != stored:
            directory.write_sealed(sealed)

    def _replace_with_digest(self, value: object) -> dict[str, str]:
        digest = compute_digest(value)
        self._values[digest] = value
        return {"digest": digest}


def unseal_arguments(directory: RunDirectory, request: NodeRequest) -> dict[str, Any]:
    """Return the arguments of `ControlPlane.open` for `request`."""
    arguments = dict(request.arguments)

    def unseal(value: object) -> object:
        if not isinstance(value, dict):
            return value
        return _open_value(directory, value["digest"], arguments.get("key_file"))

    if "backup" in arguments:
        arguments["backup"] = unseal(arguments["backup"])
    if "alerts" in arguments:
        arguments["alerts"] = [unseal(entry) for entry in arguments["alerts"] if _exists(entry)]
    return arguments


def _check_importable(entry: object, key: str) -> str:
    if not isinstance(entry, str) or entry.startswith("__main__:"):
        raise ConfigError(
            f'{key}: connect() takes a function as "module:attribute"',
            hint="the node runs in its own process, so define the function in a module to import",
        )
    return entry


def _exists(entry: object) -> bool:
    """Check that a function which is kept for an earlier caller has not been deleted since.

    Otherwise a deployment that removes the function could not start its node.
    """
    try:
        if isinstance(entry, str):
            load_alert_function(entry, entry)
    except ConfigError as error:
        log.warning("alerts are not sent to %s", error.message)
        return False
    return True


def _list_digests(request: NodeRequest) -> list[str]:
    values = [request.arguments.get("backup"), *request.arguments.get("alerts", ())]
    return [value["digest"] for value in values if isinstance(value, dict)]


def _load_sealing_key(directory: RunDirectory, key_file: str | Path | None) -> BackupKey:
    if key_file is not None:
        # A key that is installed, but not yet in use, may still be taken out of the file.
        keys = [load_key_file(key_file)]
        return next(iter(choose_offline_backup_key(directory.path.parent, keys)), keys[0])
    if not directory.key_file.exists():
        generate_key_file(directory.key_file)
    return load_key_file(directory.key_file)


def _open_value(directory: RunDirectory, digest: str, key_file: str | None) -> object:
    if (sealed := directory.read_sealed().get(digest)) is None:
        raise NodeFault(
            f"the backup or alert settings are missing from {directory.path}",
            hint="restart the service, so that connect() stores them again",
        )
    keys = [] if key_file is None else [load_key_file(key_file)]
    if directory.key_file.exists():
        keys.append(load_key_file(directory.key_file))
    description = "an argument of connect()"
    plaintext = decrypt_with_key(bytes.fromhex(sealed), keys, _LABEL, digest.encode(), description)
    return hide_settings(json.loads(plaintext))
