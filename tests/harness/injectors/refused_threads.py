"""Make thread starts fail, as they do at a container's limit of processes."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from unittest.mock import patch


@contextmanager
def refuse_threads(prefix: str = "", *, after: int = 0) -> Iterator[list[str]]:
    """Refuse threads whose names have `prefix`, except the first `after`. Yield their names."""
    refused: list[str] = []
    numbers = itertools.count()
    start = threading.Thread.start

    def start_unless_refused(thread: threading.Thread) -> None:
        if thread.name.startswith(prefix) and next(numbers) >= after:
            refused.append(thread.name)
            raise RuntimeError("can't start new thread")
        start(thread)

    with patch.object(threading.Thread, "start", start_unless_refused):
        yield refused
