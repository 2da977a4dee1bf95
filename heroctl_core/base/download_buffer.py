"""Hold a large download in memory that returns to the system as soon as it is dropped.

On the heap, it would stay in the malloc arena of each thread that has ever downloaded one.
"""

from __future__ import annotations

import mmap
from typing import Final

from .. import limits

_HEAP_BYTES_MAX: Final = 128 * limits.KIB


class DownloadBuffer:
    """A sink that grows as needed, because an object may be replaced after it was listed."""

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


def _allocate(size_bytes: int) -> memoryview:
    if size_bytes <= _HEAP_BYTES_MAX:
        return memoryview(bytearray(size_bytes))
    return memoryview(mmap.mmap(-1, size_bytes, access=mmap.ACCESS_COPY))
