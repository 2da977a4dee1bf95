"""Synchronization that survives a signal handler which raises, or which calls the library.

The events, semaphores and conditions of `threading` take their locks in Python code. A handler that
interrupts this code can wait for its own thread, or leave the lock held forever.
"""

from __future__ import annotations

import queue  # Its classes are looked up at each use, because gevent may replace them later.
import threading
from contextlib import suppress
from operator import attrgetter


class SignalSafeCondition(threading.Condition):
    """A condition that acquires and releases its lock without running Python code."""

    __enter__ = property(attrgetter("_lock.__enter__"))
    __exit__ = property(attrgetter("_lock.__exit__"))


class Wakeup:
    """An event for one waiting thread, which clears it by waking up."""

    def __init__(self) -> None:
        self._pending: queue.SimpleQueue[None] = queue.SimpleQueue()

    def set(self) -> None:
        """End the current or the next wait."""
        if self._pending.empty():
            self._pending.put(None)

    def wait(self, timeout_s: float) -> None:
        """Block until the event is set, but no longer than `timeout_s`."""
        with suppress(queue.Empty):
            self._pending.get(timeout=min(max(timeout_s, 0), threading.TIMEOUT_MAX))
