"""Hash a large stream on a second core, while the caller encodes or decodes it."""

from __future__ import annotations

import hashlib
from collections import deque
from concurrent.futures import Future
from typing import Final

from .. import limits
from .thread_pool import DaemonThreadPool

INLINE_BYTES: Final = 4 * limits.MIB  # For a shorter stream, a thread would save too little.
PENDING_CHUNKS_MAX: Final = 8  # This bounds the memory if the caller is faster than the hash.


class BackgroundSha256:
    """A SHA-256 digest that is computed on another thread. Close it to end that thread.

    hashlib releases the GIL for large chunks, so the two threads run in parallel.
    """

    def __init__(self) -> None:
        self._digest = hashlib.sha256()
        self._size_bytes = 0
        self._pool = DaemonThreadPool(1, "heroctl-hash")
        self._pending: deque[Future[None]] = deque()

    def update(self, chunk: bytes) -> None:
        """Append `chunk` to the stream. This blocks only while the hash is far behind."""
        self._size_bytes += len(chunk)
        if self._size_bytes <= INLINE_BYTES:
            self._digest.update(chunk)
            return
        self._wait_for_chunks(PENDING_CHUNKS_MAX - 1)
        self._pending.append(self._pool.submit(self._digest.update, chunk))

    def hexdigest(self) -> str:
        """Wait until all chunks are hashed, and return the digest."""
        self._wait_for_chunks(0)
        return self._digest.hexdigest()

    def close(self) -> None:
        """End the thread."""
        self._pool.shutdown()

    def _wait_for_chunks(self, remaining: int) -> None:
        while len(self._pending) > remaining:
            self._pending.popleft().result()
