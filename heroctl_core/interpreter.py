"""Tune the GIL and the garbage collector to keep latency low.

By default, Python lets a thread run for 5 ms while others wait for the GIL. The Raft engine
acquires the GIL several times in each event-loop iteration, so in a busy service a heartbeat or a
write can wait that long several times.
"""

from __future__ import annotations

import gc
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

SWITCH_INTERVAL_S: Final = 0.0005
_IDLE_STEPS: Final = 16
# The kernel rounds this up to 50 µs, which is enough to hand over the GIL.
_YIELD_S: Final = 0.000_001
# This is three times the length of a step, so the work uses a quarter of the time.
_BUSY_PAUSE_S: Final = 0.0003


def let_threads_alternate() -> None:
    """Lower Python's thread switch interval to half a millisecond.

    A waiting thread then gets the GIL sooner. The setting affects the whole process, so the library
    leaves the decision to the application. `heroctl server` calls this function.
    """
    sys.setswitchinterval(SWITCH_INTERVAL_S)


def freeze_gc() -> None:
    """Exclude all existing objects from future garbage collections.

    Call it from the application once startup is complete. Objects created during startup live until
    exit, and scanning them pauses every thread for tens of milliseconds.
    """
    gc.freeze()


@contextmanager
def suspend_gc() -> Iterator[None]:
    """Disable the garbage collector inside a `with` block.

    This saves about a tenth of the time when importing modules, which are never freed, or when
    reading many rows, which contain no reference cycles.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


def yield_gil() -> None:
    """Release the GIL so that a waiting thread can run.

    Call it between the short steps of long work. Otherwise the other thread waits for Python's
    switch interval.
    """
    time.sleep(_YIELD_S)


class AdaptivePause:
    """A callable that pauses between steps of background work while the node is busy.

    The node counts as busy while the `activity_counter` callback keeps changing. Other threads then
    need the GIL several times per millisecond; pausing slows the background work but halves their
    latency. An idle node only releases the GIL occasionally.
    """

    def __init__(self, activity_counter: Callable[[], int]) -> None:
        self._activity_counter = activity_counter
        self._last_count = activity_counter()
        self._idle_steps = _IDLE_STEPS

    def __call__(self) -> None:
        count = self._activity_counter()
        self._idle_steps = self._idle_steps + 1 if count == self._last_count else 0
        self._last_count = count
        if self._idle_steps < _IDLE_STEPS:
            time.sleep(_BUSY_PAUSE_S)
        elif self._idle_steps % _IDLE_STEPS == 0:
            yield_gil()
