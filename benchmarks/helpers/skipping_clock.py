"""A clock that skips ahead in this process, and ends the timed waits that it passes.

The soak test's clock needs a gcc build, and up to 200 ms of real time to end a wait.
"""

from __future__ import annotations

import math
import threading
import time
from time import monotonic as read_real_monotonic_s
from typing import Final

_POLL_S: Final = 0.0005
_WORK_MAX_S: Final = 0.5  # A woken thread may end, or block on something other than an event.


class SkippingClock:
    """The monotonic and wall clocks of Python code. They run in real time between the skips."""

    def __init__(self, start_s: float) -> None:
        """Start the wall clock at the Unix time `start_s`."""
        self._offset_s = 0.0
        self._epoch_s = start_s - read_real_monotonic_s()
        self._waits: dict[int, tuple[float, threading.Condition]] = {}  # By thread.

    def install(self) -> None:
        """Replace the clocks and `Event.wait` for good. Call this before importing HeroCtl."""
        threading.Event.wait = lambda event, timeout=None: self._wait(event, timeout)
        time.monotonic = self._read_monotonic_s
        time.time = lambda: self._epoch_s + self._read_monotonic_s()
        time.time_ns = lambda: int(time.time() * 1e9)

    def skip_to(self, monotonic_s: float) -> None:
        """Skip ahead, and return once the threads whose waits have ended are waiting again."""
        self._offset_s += max(0.0, monotonic_s - self._read_monotonic_s())
        due = {
            thread: wait for thread, wait in self._waits.copy().items() if wait[0] <= monotonic_s
        }
        for _, condition in due.values():
            with condition:
                condition.notify_all()
        end_s = read_real_monotonic_s() + _WORK_MAX_S
        for thread, wait in due.items():
            while self._waits.get(thread, wait) is wait and read_real_monotonic_s() < end_s:
                time.sleep(_POLL_S)

    def _read_monotonic_s(self) -> float:
        return read_real_monotonic_s() + self._offset_s

    def _wait(self, event: threading.Event, timeout_s: float | None) -> bool:
        end_s = math.inf if timeout_s is None else self._read_monotonic_s() + timeout_s
        thread = threading.get_ident()
        with event._cond:
            self._waits[thread] = (end_s, event._cond)
            while not event.is_set() and (left_s := end_s - self._read_monotonic_s()) > 0:
                event._cond.wait(min(left_s, threading.TIMEOUT_MAX))
            del self._waits[thread]
            return event.is_set()
