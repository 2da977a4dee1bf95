"""Segments are downloaded ahead of their reader, within the memory that the sizing rule leaves."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core.backup.inventory.segments import _Prefetcher
from heroctl_core.backup.storage.base import PARALLEL_READS, ListedObject
from heroctl_core.base.threads.pool import DaemonThreadPool
from heroctl_core.state.journal import FULL_BYTES


@pytest.mark.parametrize(
    ("size_bytes", "expected"), [(FULL_BYTES, 0), (100_000, 4 * PARALLEL_READS - 1)]
)
def test_only_small_segments_are_downloaded_ahead(size_bytes: int, expected: int) -> None:
    names = [str(number) for number in range(100)]
    stored: dict[str, Any] = {name: ListedObject(name, size_bytes, 0) for name in names}
    downloaded: list[str] = []

    def download(name: str) -> bytes:
        downloaded.append(name)
        return b""

    with DaemonThreadPool(PARALLEL_READS, "test-segments") as pool:
        _Prefetcher(pool, names, stored, download).take(names[0])
    assert len(downloaded) - 1 == expected
