"""Create, identify and join the library's threads, which run users' callbacks and log handlers."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterable
from time import monotonic
from typing import Final

from .deadlines import limit_wait

# A subclass would not do, because gevent may replace `threading.Thread` after this import.
_MARK: Final = "is_heroctl_thread"


def create_library_thread(
    target: Callable[..., object], *, name: str, args: Iterable[object] = ()
) -> threading.Thread:
    """Return a daemon thread that is marked as the library's. The caller starts it."""
    thread = threading.Thread(target=target, name=name, args=args, daemon=True)
    setattr(thread, _MARK, True)
    return thread


def is_library_thread(thread: threading.Thread) -> bool:
    """Check whether `create_library_thread` made the thread."""
    return hasattr(thread, _MARK)


def join_threads(threads: Iterable[threading.Thread], timeout_s: float = math.inf) -> None:
    """Wait for the threads for `timeout_s` in total, but not beyond the current call's deadline.

    The calling thread is skipped, because a user's callback may be closing what runs it.
    """
    until_s = monotonic() + limit_wait(timeout_s)
    for thread in threads:
        if thread.is_alive() and thread is not threading.current_thread():
            left_s = max(0.0, until_s - monotonic())
            thread.join(left_s if left_s < threading.TIMEOUT_MAX else None)
