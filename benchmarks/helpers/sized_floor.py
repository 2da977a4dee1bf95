"""The least work of a backup: one compression, encryption, hash, write and read-back.

The steps run in turn on one thread, with the algorithms of an archive but none of its structure.
The read-back comes from the disk, and compares the hash without decrypting anything.
"""

from __future__ import annotations

import hashlib
import os
import tempfile
import time
from collections.abc import Iterable, Iterator

from benchmarks.helpers.sized_cluster import OperationFailed
from benchmarks.helpers.sized_state import MB, SizedState
from heroctl_core.crypto.stream import ChunkSealer
from heroctl_core.snapshot.sections import compress


def build_chunks(state: SizedState) -> list[bytes]:
    """Return the encoded rows in chunks of about a megabyte. This needs the state's memory."""
    numbers = range(state.rows)
    step = MB // state.row_bytes
    return [b"".join(map(state.encode_row, numbers[n : n + step])) for n in numbers[::step]]


def measure_floor(chunks: Iterable[bytes]) -> dict[str, float]:
    """Return the time to store `chunks` in a file and to read that file back."""
    os.sync()
    with tempfile.TemporaryFile(prefix="heroctl-bench-") as file:
        started_s = time.monotonic()
        written = hashlib.sha256()
        for chunk in _encrypt(compress(chunks)):
            written.update(chunk)
            file.write(chunk)
        file.flush()
        os.fsync(file.fileno())
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        file.seek(0)
        if hashlib.file_digest(file, "sha256").digest() != written.digest():
            raise OperationFailed("the file that was read back differs from what was written")
        return {"s": time.monotonic() - started_s}


def _encrypt(chunks: Iterable[bytes]) -> Iterator[bytes]:
    sealer = ChunkSealer(os.urandom(32), 0, b"")
    yield from map(sealer.feed, chunks)
    yield sealer.finish()
