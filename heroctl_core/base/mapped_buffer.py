"""Hold a large object in memory that returns to the system as soon as it is dropped.

On the heap, it would stay in the malloc arena of each thread that has ever held one. Freeing it
would also make glibc keep twice its size in every other arena.
"""

from __future__ import annotations

import mmap
import os
from pathlib import Path
from typing import Final

from .. import limits

_HEAP_BYTES_MAX: Final = 128 * limits.KIB


class MappedBuffer:
    """A sink that grows beyond `expected_bytes` as needed."""

    def __init__(self, expected_bytes: int = 0) -> None:
        self._memory = _allocate(expected_bytes)
        self.size_bytes = 0

    def write(self, data: bytes) -> int:
        """Append `data`, and return its length."""
        end = self.size_bytes + len(data)
        if end > len(self._memory):
            larger = _allocate(2 * end)
            larger[: self.size_bytes] = self.get_view()
            self._memory = larger
        self._memory[self.size_bytes : end] = data
        self.size_bytes = end
        return len(data)

    def get_view(self) -> memoryview:
        """Return the bytes that were written, without copying them."""
        return self._memory[: self.size_bytes]


def read_off_heap(path: Path) -> memoryview:
    """Return a copy of a file. Raises OSError, where mapping the file would kill the process."""
    with path.open("rb") as file:
        memory = _allocate(os.fstat(file.fileno()).st_size)
        return memory[: file.readinto(memory)]


def _allocate(size_bytes: int) -> memoryview:
    if size_bytes <= _HEAP_BYTES_MAX:
        return memoryview(bytearray(size_bytes))
    try:
        return memoryview(mmap.mmap(-1, size_bytes, access=mmap.ACCESS_COPY))
    except OSError as error:  # Callers would take this for a fault of the file that they read.
        raise MemoryError(f"cannot allocate {size_bytes} bytes") from error
