"""Hash a stored object without keeping it, for callers that may have no disk space left."""

from __future__ import annotations

import hashlib
from typing import BinaryIO, cast

from .base import BackupStorage, ProgressCallback, no_progress


class _DigestSink:
    def __init__(self) -> None:
        self.digest = hashlib.sha256()

    def write(self, data: bytes) -> int:
        self.digest.update(data)
        return len(data)


def fetch_digest(
    storage: BackupStorage, name: str, progress: ProgressCallback = no_progress
) -> str:
    """Download an object, and return its SHA-256 in hexadecimal. Raises StorageError."""
    sink = _DigestSink()
    storage.get(name, cast("BinaryIO", sink), progress)
    return sink.digest.hexdigest()
