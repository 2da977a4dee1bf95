"""The keys that a node has generated for itself, in its data directory.

A node without a configured key keeps its own in `cluster.key`. Once it has been given another one,
it keeps the generated key only in `generated_keys.json`, wrapped by the configured key.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from ...base.files.atomic import fsync_dir
from ...base.files.os_errors import wrap_os_errors
from ...base.hidden_values import HiddenBytes
from ...crypto.keys import BackupKey, format_key_file, list_key_ids, load_key_file, parse_key
from ...crypto.sealed import decrypt_with_key, encrypt_with_key, read_wrapping_key_id
from ...errors import Damaged
from ...raft.datadir.checks import CLUSTER_KEY, GENERATED_KEYS_FILE
from ...raft.datadir.identity import read_json, write_json

_LABEL: Final = "heroctl generated key v1"
_DAMAGE_HINT: Final = (
    "put back a copy of it, or delete it and give up the snapshots from before the node had a "
    "key file"
)


def load_generated_keys(data_dir: Path, keys: Sequence[BackupKey]) -> list[BackupKey]:
    """Return the key in `cluster.key`, if any, and the wrapped ones that `keys` open."""
    plain = map(load_key_file, filter(Path.exists, [data_dir / CLUSTER_KEY]))
    return list(dict.fromkeys([*plain, *unwrap_generated_keys(data_dir, keys)]))


def unwrap_generated_keys(data_dir: Path, keys: Sequence[BackupKey]) -> list[BackupKey]:
    """Return the wrapped keys that one of `keys` opens, or raise Damaged."""
    path = data_dir / GENERATED_KEYS_FILE
    held = list_key_ids(keys)
    return [
        parse_key(HiddenBytes(decrypt_with_key(wrapped, keys, _LABEL, b"", str(path))), str(path))
        for wrapped in _read_wrapped_keys(path).values()
        if read_wrapping_key_id(wrapped) in held
    ]


def wrap_generated_keys(
    data_dir: Path, generated: Sequence[BackupKey], wrapping: BackupKey
) -> None:
    """Store `generated` wrapped by `wrapping`, and only then delete `cluster.key`.

    Stored keys that are not among `generated` are kept, because another key file may open them.
    """
    path = data_dir / GENERATED_KEYS_FILE
    stored = _read_wrapped_keys(path)
    outdated = {
        key.key_id: encrypt_with_key(format_key_file(key), wrapping, _LABEL, b"")
        for key in generated
        if key.key_id not in stored or read_wrapping_key_id(stored[key.key_id]) != wrapping.key_id
    }
    if outdated:
        write_json(path, {"keys": {name: key.hex() for name, key in (stored | outdated).items()}})
    plain = data_dir / CLUSTER_KEY
    # An operator may have put the configured key there, and it may be the only copy.
    if plain.exists() and load_key_file(plain) in generated:
        fsync_dir(data_dir)  # An earlier process may have died before the wrapped key was durable.
        with wrap_os_errors(plain):
            plain.unlink()
        fsync_dir(data_dir)


def _read_wrapped_keys(path: Path) -> dict[str, bytes]:
    # Unlike Path.exists, this is false for a user who may not enter the directory.
    if not os.access(path, os.F_OK):
        return {}
    value = read_json(path, hint=_DAMAGE_HINT)
    try:
        return {key_id: bytes.fromhex(wrapped) for key_id, wrapped in value["keys"].items()}
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise Damaged(f"{path} is not a record of wrapped keys", hint=_DAMAGE_HINT) from error
