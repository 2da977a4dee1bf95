"""Hash a large stream on a second core, while the caller encodes or decodes it."""

from __future__ import annotations

import hashlib
import io
from concurrent.futures import Future
from typing import Final

from .. import limits
from .thread_pool import DaemonThreadPool

INLINE_BYTES: Final = 4 * limits.MIB  # For a shorter stream, a thread would save too little.
BLOCK_BYTES: Final = 512 * limits.KIB


class BackgroundSha256:
    """A SHA-256 digest that is computed on another thread. Close it to end that thread.

    hashlib releases the GIL for large blocks, so the two threads run in parallel.

    The chunks are copied into two buffers, which are filled and hashed in turn. If the chunks
    themselves waited in a queue, each would leave a gap between the rows that are loaded meanwhile,
    and a state of large rows would need a quarter more memory.
    """

    def __init__(self) -> None:
        self._digest = hashlib.sha256()
        self._size_bytes = 0
        self._pool = DaemonThreadPool(1, "heroctl-hash")
        self._filling = io.BytesIO()
        self._hashing = io.BytesIO()
        self._hashed: Future[None] | None = None

    def update(self, chunk: bytes) -> None:
        """Append `chunk` to the stream. This blocks only while the hash is a block behind."""
        self._size_bytes += len(chunk)
        if self._size_bytes <= INLINE_BYTES:
            self._digest.update(chunk)
            return
        self._filling.write(chunk)
        if self._filling.tell() >= BLOCK_BYTES:
            self._wait_for_thread()
            self._filling, self._hashing = self._hashing, self._filling
            self._hashed = self._pool.submit(self._hash_block, self._hashing)

    def hexdigest(self) -> str:
        """Wait until all chunks are hashed, and return the digest."""
        self._wait_for_thread()
        self._hash_block(self._filling)
        return self._digest.hexdigest()

    def close(self) -> None:
        """End the thread."""
        self._pool.shutdown()

    def _wait_for_thread(self) -> None:
        if self._hashed is not None:
            self._hashed.result()

    def _hash_block(self, block: io.BytesIO) -> None:
        """Hash `block` up to its position, and rewind it for reuse."""
        with block.getbuffer() as view, view[: block.tell()] as written:
            self._digest.update(written)
        block.seek(0)
