"""Mark the thread that runs a hook of a snapshot or a restore.

A sole node with `recover` may need that snapshot before it can answer any write. The hook's own
writes therefore do not wait for the backup, or each would wait for the other.
"""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

_threads: Final[list[int]] = []  # A thread appears once for each hook that it is running.


@contextmanager
def snapshot_hook_scope() -> Iterator[None]:
    """Mark the calling thread for the duration of the block."""
    thread = threading.get_ident()
    _threads.append(thread)
    try:
        yield
    finally:
        _threads.remove(thread)


def is_in_snapshot_hook() -> bool:
    """Check whether the calling thread is marked."""
    return threading.get_ident() in _threads
