"""The keys and the recovery kit of a key change."""

from __future__ import annotations

from pathlib import Path

from heroctl_core.crypto.keys import (
    BackupKey,
    combine_keys,
    format_key_file,
)

OLD = BackupKey(b"o" * 32)
NEW = BackupKey(b"n" * 32)
KIT = combine_keys(NEW, [OLD])


def write_key(path: Path, key: BackupKey) -> Path:
    path.touch(0o600)
    path.write_bytes(format_key_file(key))
    return path
