"""Process a large stream on a second core, while the caller encodes or decodes it.

This helps only with work that releases the GIL, such as hashing, decompressing and writing.
"""

from __future__ import annotations

import hashlib
import io
from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import closing, contextmanager
from itertools import islice
from typing import Final, TypeVar

from ... import limits
from ..files.atomic import UNSYNCED_BYTES_MAX, AtomicFile
from .companions import borrow_companion
from .pool import DaemonThreadPool

T = TypeVar("T")

INLINE_BYTES: Final = 4 * limits.MIB  # For a shorter stream, a thread would save too little.
BLOCK_BYTES: Final = 512 * limits.KIB
_BLOCKS_AHEAD: Final = 2  # The thread finds its next block waiting whenever it gets the GIL.


class _BackgroundConsumer:
    """Passes a stream to `consume` on another thread. Close it to end that thread.

    The chunks are copied into two buffers, which are filled and consumed in turn. If the chunks
    themselves waited in a queue, each would leave a gap between the rows that are loaded meanwhile,
    and a state of large rows would need a quarter more memory.
    """

    def __init__(
        self, consume: Callable[[bytes | memoryview], object], block_bytes: int, name: str
    ) -> None:
        self._consume = consume
        self._block_bytes = block_bytes
        self._size_bytes = 0
        self._pool = DaemonThreadPool(1, name)
        self._filling = io.BytesIO()
        self._consuming = io.BytesIO()
        self._consumed: Future[None] | None = None

    def update(self, chunk: bytes) -> None:
        """Append `chunk` to the stream. This blocks only while the thread is a block behind."""
        self._size_bytes += len(chunk)
        if self._size_bytes <= INLINE_BYTES:
            self._consume(chunk)
            return
        self._filling.write(chunk)
        if self._filling.tell() >= self._block_bytes:
            self._wait_for_thread()
            self._filling, self._consuming = self._consuming, self._filling
            self._consumed = self._pool.submit(self._consume_block, self._consuming)

    def flush(self) -> None:
        """Wait until all chunks are consumed, and raise the error of `consume` if it had one."""
        self._wait_for_thread()
        if self._filling.tell():
            self._consume_block(self._filling)

    def close(self) -> None:
        """End the thread. It may be using a descriptor, so this waits beyond any deadline."""
        if self._consumed is not None:
            self._consumed.exception()
        self._pool.shutdown()

    def _wait_for_thread(self) -> None:
        if self._consumed is not None:
            self._consumed.result()

    def _consume_block(self, block: io.BytesIO) -> None:
        """Consume `block` up to its position, and rewind it for reuse."""
        with block.getbuffer() as view, view[: block.tell()] as written:
            self._consume(written)
        block.seek(0)


class BackgroundSha256(_BackgroundConsumer):
    """A SHA-256 digest that is computed on another thread. Close it to end that thread."""

    def __init__(self) -> None:
        self._digest = hashlib.sha256()
        super().__init__(self._digest.update, BLOCK_BYTES, "heroctl-hash")

    def hexdigest(self) -> str:
        """Wait until all chunks are hashed, and return the digest."""
        self.flush()
        return self._digest.hexdigest()


@contextmanager
def write_in_background(file: AtomicFile) -> Iterator[Callable[[bytes], None]]:
    """Yield a function that appends to `file` without waiting for each of its periodic syncs.

    A write error is raised by a later call or at the end of the block, when all data is written.
    """
    with closing(_BackgroundConsumer(file.write, UNSYNCED_BYTES_MAX, "heroctl-write")) as writer:
        yield writer.update
        writer.flush()


def map_ahead(
    convert: Callable[[bytes], T], blocks: Iterator[bytes], *, inline_count: int
) -> Iterator[T]:
    """Yield `convert` of each block in order, converting the next ones on another thread.

    The first `inline_count` blocks start no thread. Only the caller's thread advances `blocks`.
    """
    yield from map(convert, islice(blocks, inline_count))
    if (first := next(blocks, None)) is None:
        return
    with borrow_companion() as companion:
        pending = deque([companion.submit(convert, first)])
        del first
        for block in blocks:
            pending.append(companion.submit(convert, block))
            if len(pending) > _BLOCKS_AHEAD:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()
