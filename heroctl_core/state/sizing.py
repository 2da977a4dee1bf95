"""The sizing rule: how much memory a node needs to run and to recover a state of a given size."""

from __future__ import annotations

from typing import Final

BASE_BYTES: Final = 400_000_000
# This part of the base is used only after many writes: by the watch history, by the changes that
# await their backup, and by the free memory that malloc keeps after both.
RESERVE_BYTES: Final = 200_000_000
ROW_OVERHEAD_BYTES: Final = 300  # This covers a row's key and Python's objects.
# A restore, a restore test and a follower that receives a Raft snapshot each hold a second state.
STATE_COPIES: Final = 2


def estimate_loaded_bytes(size_bytes: int, row_count: int) -> int:
    """Return the memory that one copy of a state takes, given the total size of its rows."""
    return size_bytes + ROW_OVERHEAD_BYTES * row_count


def estimate_needed_bytes(size_bytes: int, row_count: int) -> int:
    """Return the memory that a node needs for any one operation on a state."""
    return STATE_COPIES * estimate_loaded_bytes(size_bytes, row_count) + BASE_BYTES
