"""Tune the GIL, the garbage collector and the allocator to keep latency and memory low.

By default, Python lets a thread run for 5 ms while others wait for the GIL. The Raft engine
acquires the GIL several times in each event-loop iteration, so in a busy service a heartbeat or a
write can wait that long several times.
"""

from __future__ import annotations

import gc
import os
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Final

SWITCH_INTERVAL_S: Final = 0.0005
# This differs slightly, so that an application's own choice of SWITCH_INTERVAL_S is never undone.
_STARVED_INTERVAL_S: Final = 0.00049
_STARVED_LAG_S: Final = 0.05
_CALM_LAG_S: Final = 0.01
_CALM_S: Final = 5.0
_IDLE_STEPS: Final = 16
# The kernel rounds this up to 50 µs, which is enough to hand over the GIL.
_YIELD_S: Final = 0.000_001
# This is three times the length of a step, so the work uses a quarter of the time.
_BUSY_PAUSE_S: Final = 0.0003
_M_ARENA_MAX: Final = -8  # See mallopt(3).
_M_MMAP_THRESHOLD: Final = -3
_LARGE_BUFFER_BYTES: Final = 2**20
_COLLECT_EVERY_S: Final = 3600.0
_TRIM_EVERY_S: Final = 10.0
_COLLECTED_BLOCKS_MAX: Final = 1_000_000  # A nearly empty node has allocated half as many.
_PROMOTED_OBJECTS_MIN: Final = 5_000
_dedicated: Final = threading.Event()


def let_threads_alternate() -> None:
    """Lower Python's thread switch interval to half a millisecond.

    A waiting thread then gets the GIL sooner. The setting affects the whole process, so the library
    itself lowers it only while its Raft thread is starved. `heroctl server` calls this function.
    """
    sys.setswitchinterval(SWITCH_INTERVAL_S)


def dedicate_process() -> None:
    """Declare that this process only runs a node, so that no service competes for the GIL."""
    _dedicated.set()
    let_threads_alternate()
    use_one_malloc_arena()


def is_dedicated_process() -> bool:
    """Check whether this process only runs a node, as `heroctl server` does."""
    return _dedicated.is_set()


def use_one_malloc_arena() -> None:
    """Make all threads share one heap, unless the operator has set a number.

    glibc creates up to eight for each core, and each keeps the memory of its largest past use. With
    the GIL, threads rarely allocate at the same time.
    """
    if "MALLOC_ARENA_MAX" not in os.environ:
        _call_glibc("mallopt", _M_ARENA_MAX, 1)


def keep_large_buffers_off_heap() -> None:
    """Give each large buffer its own mapping, which returns to the system when it is freed.

    Once glibc has freed such a buffer, it puts the next ones on the heap. Rows then split the gaps
    that they leave, and the heap grows for each further buffer.
    """
    _call_glibc("mallopt", _M_MMAP_THRESHOLD, _LARGE_BUFFER_BYTES)


class MemoryReleaser:
    """Return unused memory to the system. An embedded node does so only during a restore.

    glibc keeps the free pages between allocations, which after a restore are as large as the
    replaced state. Closed connections are reference cycles, and an idle node allocates so little
    that Python keeps them for weeks.
    """

    def __init__(self, is_restoring: Callable[[], bool]) -> None:
        self._is_restoring = is_restoring
        self._collect_at_s = time.monotonic() + _COLLECT_EVERY_S
        self._trim_at_s = time.monotonic() + _TRIM_EVERY_S

    def release_if_due(self) -> None:
        """Trim the heap every ten seconds, and collect garbage hourly unless that delays Raft."""
        if is_process_shared():
            if self._is_restoring():
                trim_heap()
            return
        now_s = time.monotonic()
        if now_s >= self._collect_at_s:
            self._collect_at_s = now_s + _COLLECT_EVERY_S
            if sys.getallocatedblocks() <= _COLLECTED_BLOCKS_MAX:
                gc.collect()
        if now_s >= self._trim_at_s:
            self._trim_at_s = now_s + _TRIM_EVERY_S
            trim_heap()


def trim_heap() -> None:
    """Return the free pages of glibc's heap to the system.

    Call this before a second copy of the state is loaded. One thread loads the state and another
    rewrites its rows, so the first thread's arena can be as large as the state, although it is
    empty. Trimming blocks other allocations for milliseconds, so an embedded node does it rarely.
    """
    _call_glibc("malloc_trim", 0)


def _call_glibc(function: str, *arguments: int) -> None:
    """Call a function of glibc, or do nothing on a system without it or without ctypes."""
    if sys.platform == "linux":
        with suppress(ImportError, OSError, AttributeError):
            import ctypes

            getattr(ctypes.CDLL(None), function)(*arguments)


def is_process_shared() -> bool:
    """Return whether the nodes of this process are embedded in a service."""
    return not _dedicated.is_set()


class GilPriority:
    """Shortens the switch interval while other threads keep the Raft thread from the GIL.

    After each system call, the Raft thread waits about one interval for every busy thread.
    """

    def __init__(self) -> None:
        # The application's interval, and the short one that replaces it.
        self._intervals_s: tuple[float, float] | None = None
        self._until_s = 0.0

    def record_lag(self, lag_s: float, now_s: float) -> None:
        """Record by how much an iteration of the Raft thread was late."""
        if lag_s > _CALM_LAG_S:
            self._until_s = now_s + _CALM_S
        if lag_s > _STARVED_LAG_S and (own_s := sys.getswitchinterval()) > SWITCH_INTERVAL_S:
            sys.setswitchinterval(_STARVED_INTERVAL_S)
            self._intervals_s = own_s, sys.getswitchinterval()
        elif self._intervals_s and now_s > self._until_s:
            self.restore()

    def restore(self) -> None:
        """Restore the application's interval, unless it has set another in the meantime."""
        if self._intervals_s and sys.getswitchinterval() == self._intervals_s[1]:
            sys.setswitchinterval(self._intervals_s[0])
        self._intervals_s = None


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
    reading many rows, which contain no reference cycles. A collector that the application or an
    outer block has disabled stays disabled.
    """
    was_enabled = gc.isenabled()
    if was_enabled:  # Otherwise this could undo, for good, another thread's `gc.enable()`.
        gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            _promote_young_objects()
            gc.enable()


def _promote_young_objects() -> None:
    """Move all objects to the oldest generation, so that the next collections do not scan them."""
    if gc.get_count()[0] < _PROMOTED_OBJECTS_MIN:
        return  # Counting the frozen objects visits each, which would cost more than it saves.
    if not gc.get_freeze_count():  # Objects that were frozen on purpose must stay frozen.
        gc.freeze()
        gc.unfreeze()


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
