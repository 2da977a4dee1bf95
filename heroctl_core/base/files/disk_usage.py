"""Decide when a disk counts as nearly full."""

from __future__ import annotations

from typing import Final

MIN_FREE_FRACTION: Final = 0.1
AMPLE_FREE_BYTES: Final = 5 * 1024**3  # This much free space is enough on a disk of any size.


def is_nearly_full(free_bytes: int, total_bytes: int) -> bool:
    """Check whether a disk is so low on free space that the operator should act."""
    return free_bytes < min(total_bytes * MIN_FREE_FRACTION, AMPLE_FREE_BYTES)
