"""How long the threads of one process wait for each other.

Python lets a thread run for 5 ms while others wait for the interpreter. The engine asks for it
several times in a turn, so a busy service can make a heartbeat or a write wait for all of them.
"""

from __future__ import annotations

import gc
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

SWITCH_S: Final = 0.0005
_QUIET_STEPS: Final = 16
_HAND_OVER_S: Final = 0.000_001  # the kernel makes 50 µs of it: enough to hand over
_STEP_ASIDE_S: Final = 0.0003  # three times as long as a step, so a quarter of it is taken


def let_threads_alternate() -> None:
    """From now on a waiting thread gets the interpreter after half a millisecond. For the whole
    process, so the program decides and not the library: `heroctl server` does it."""
    sys.setswitchinterval(SWITCH_S)


def leave_out_of_collections() -> None:
    """Python's garbage collector does not look again at what is there now. For the program, once
    its start is done: to look through all of it holds every thread for tens of milliseconds, and
    what a start leaves stays to the end."""
    gc.freeze()


@contextmanager
def without_collections() -> Iterator[None]:
    """The collector rests in the `with` block: for a program that loads modules, which stay, or
    reads many rows, which are in no cycles. It saves a tenth of the time."""
    gc.disable()
    try:
        yield
    finally:
        gc.enable()


def let_others_run() -> None:
    """Gives the interpreter to a waiting thread; for long work, between short steps. Without it
    that thread waits until Python itself takes turns."""
    time.sleep(_HAND_OVER_S)


class PausesWhileBusy:
    """Rests after each of many short steps while `moves` gives new numbers, for then others wait
    for the interpreter several times in a millisecond: the work takes longer, and what they do
    half as long. Else it only hands over, now and then."""

    def __init__(self, moves: Callable[[], int]) -> None:
        self._moves = moves
        self._seen = moves()
        self._quiet_steps = _QUIET_STEPS

    def __call__(self) -> None:
        now = self._moves()
        self._quiet_steps = self._quiet_steps + 1 if now == self._seen else 0
        self._seen = now
        if self._quiet_steps < _QUIET_STEPS:
            time.sleep(_STEP_ASIDE_S)
        elif self._quiet_steps % _QUIET_STEPS == 0:
            let_others_run()
