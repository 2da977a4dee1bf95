"""A queue of keys with due times, which hands each key to one worker at a time."""

from __future__ import annotations

import heapq
import math
import sys
import threading
from itertools import count
from time import monotonic
from typing import Final

_FIRST_BACKOFF_S: Final = 0.25
_MAX_BACKOFF_S: Final = 30.0
_MAX_WAIT_S: Final = 3600.0  # A condition cannot wait for an arbitrarily long time.


def compute_backoff_s(failures: int) -> float:
    """Return the delay before the next attempt after `failures` consecutive failures."""
    return min(_FIRST_BACKOFF_S * 2.0 ** min(failures - 1, 16), _MAX_BACKOFF_S)


class WorkQueue:
    """Keys that wait to be reconciled. A key waits once, however often it is added. Thread-safe."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._due_s: dict[str, float] = {}
        # An entry is obsolete if its time differs from `_due_s`, or if its key is being worked on.
        self._heap: list[tuple[float, int, str]] = []
        self._sequence = count()
        self._active: set[str] = set()
        self._is_closed = False

    def add(self, key: str, after_s: float = 0.0) -> None:
        """Make `key` due in `after_s` seconds, unless it is already due earlier."""
        due_s = monotonic() + min(after_s, sys.float_info.max)
        with self._changed:
            if due_s < self._due_s.get(key, math.inf):
                self._due_s[key] = due_s
                self._schedule(key)

    def take(self) -> str | None:
        """Block until a key is due and return it, or return None once the queue is closed.

        The key is not returned again until `finish` is called for it.
        """
        with self._changed:
            while not self._is_closed:
                due_s, _, key = self._heap[0] if self._heap else (math.inf, 0, "")
                if (wait_s := due_s - monotonic()) > 0:
                    self._changed.wait(min(wait_s, _MAX_WAIT_S))
                    continue
                heapq.heappop(self._heap)
                if self._is_current(due_s, key):
                    del self._due_s[key]
                    self._active.add(key)
                    if self._heap:  # This worker may have been the only one timing the next key.
                        self._changed.notify()
                    return key
        return None

    def finish(self, key: str) -> None:
        """Mark the work on `key` as done. If it was added in the meantime, it is due again."""
        with self._changed:
            self._active.remove(key)
            if key in self._due_s:
                self._schedule(key)

    def close(self) -> None:
        """Make every current and future call of `take` return None."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()

    def _is_current(self, due_s: float, key: str) -> bool:
        return self._due_s.get(key) == due_s and key not in self._active

    def _schedule(self, key: str) -> None:
        if key in self._active:
            return
        if len(self._heap) > 2 * len(self._due_s):
            # A busy key that keeps asking for a long delay leaves obsolete entries behind.
            self._heap = sorted(e for e in self._heap if self._is_current(e[0], e[2]))
        heapq.heappush(self._heap, (self._due_s[key], next(self._sequence), key))
        self._changed.notify()
