"""Count the bytes that child processes hash with SHA-256.

A child loads this file as its `sitecustomize`, before any module can import `hashlib.sha256`.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import threading
from pathlib import Path

_COUNTS_FILE = "hashed-bytes"
_COMPACTION_THREAD = "heroctl-dump"


class HashCounter:
    """Counts for the processes that start with `environment`, except for their compactions."""

    def __init__(self, directory: Path) -> None:
        shutil.copy(__file__, directory / "sitecustomize.py")
        self._counts = directory / _COUNTS_FILE
        self._counts.touch()
        self.environment = {**os.environ, "PYTHONPATH": str(directory)}

    def read_bytes(self) -> int:
        """Return the number of bytes that all of those processes have hashed so far."""
        return sum(map(int, self._counts.read_text().split()))


def _replace_sha256() -> None:
    counts_fd = os.open(Path(__file__).with_name(_COUNTS_FILE), os.O_WRONLY | os.O_APPEND)
    create_hash = hashlib.new

    class CountedHash:
        def __init__(self, name: str, data: bytes = b"") -> None:
            self._hash = create_hash(name)
            is_compaction = threading.current_thread().name.startswith(_COMPACTION_THREAD)
            self._is_counted = name == "sha256" and not is_compaction
            self.update(data)

        def update(self, data: bytes) -> None:
            if self._is_counted:
                os.write(counts_fd, b"%d\n" % len(data))
            self._hash.update(data)

        def __getattr__(self, name: str) -> object:
            return getattr(self._hash, name)

    vars(hashlib).update(new=CountedHash, sha256=lambda data=b"": CountedHash("sha256", data))


if __name__ == "sitecustomize":
    _replace_sha256()
