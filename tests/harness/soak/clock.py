"""A simulated clock for real processes, using a preloaded library built with gcc.

The clock skips ahead while the processes are idle, and stands still while they work. Their
timeouts therefore pass quickly on an idle machine, and do not expire because a machine is busy.
"""

from __future__ import annotations

import mmap
import os
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from .processes import ProcessTree, is_thread_busy

_SOURCE: Final = Path(__file__).with_name("clock.c")
_FILE_BYTES: Final = 1 << 22
_LIMIT, _OFFSET, _EPOCH, _STEP_COUNT, _STEPS = range(5)  # The fields of `struct state`.
_TICK_NS: Final = 200_000_000  # A longer tick would look like a slow link.
_NO_LIMIT_NS: Final = 1 << 62
_WAKE_UP_S: Final = 0.008  # A wait notices within this real time that it has ended.
_BUSY_MAX_S: Final = 1.0  # A thread that never rests must not stop the clock.
_BUSY_BEFORE_STEP_MAX_S: Final = 30.0  # A step would make the work in progress time out.


class AgingClock:
    """The wall and monotonic clocks of the child processes that have `env`."""

    def __init__(self, directory: Path, start_s: float) -> None:
        """Build the library in `directory`, and start the clock at the Unix time `start_s`."""
        library = directory / "clock.so"
        state_file = directory / "clock"
        command = ["gcc", "-O2", "-Wall", "-shared", "-fPIC", f'-DCLOCK_FILE="{state_file}"']
        subprocess.run([*command, "-o", library, _SOURCE, "-ldl"], check=True)
        self.env = {"LD_PRELOAD": str(library)}
        with state_file.open("w+b") as file:
            file.truncate(_FILE_BYTES)
            self._state = memoryview(mmap.mmap(file.fileno(), 0)).cast("q")
        self._state[_LIMIT] = time.monotonic_ns()
        self._state[_EPOCH] = int(start_s * 1e9) - self._state[_LIMIT]
        self._processes = ProcessTree(os.getpid())
        self._lock = threading.RLock()
        self._closed = threading.Event()
        self.step(0)
        self._thread = threading.Thread(target=self._tick_until_closed, daemon=True)
        self._thread.start()

    def now_s(self) -> float:
        """Return the simulated Unix time."""
        limit_ns = self._state[_LIMIT]
        offset_ns = self._state[_OFFSET]
        return (self._state[_EPOCH] + min(time.monotonic_ns() + offset_ns, limit_ns)) / 1e9

    def step(self, seconds: float) -> None:
        """Jump ahead. To the processes, this looks like a pause of all machines."""
        assert seconds >= 0, "the clock cannot go back"
        with self._lock:
            self._state[_LIMIT] += int(seconds * 1e9)
            self._skip_to_limit()
            index = _STEPS + 2 * self._state[_STEP_COUNT]
            self._state[index] = time.time_ns()
            self._state[index + 1] = self._state[_EPOCH] + self._state[_LIMIT]
            self._state[_STEP_COUNT] += 1

    @contextmanager
    def stopped(self) -> Iterator[None]:
        """Stop the clock, and enter the block once the processes are idle."""
        with self._lock:
            self._skip_to_limit()
            self._closed.wait(_WAKE_UP_S)
            self._wait_until_idle(_BUSY_BEFORE_STEP_MAX_S)
            yield

    def close(self) -> None:
        """Stop the clock for good."""
        self._closed.set()
        self._thread.join()

    def _skip_to_limit(self) -> None:
        self._state[_OFFSET] = self._state[_LIMIT] - time.monotonic_ns()

    def _tick_until_closed(self) -> None:
        while not self._closed.wait(_WAKE_UP_S):
            with self._lock:
                self._wait_until_idle(_BUSY_MAX_S)
                self._skip_to_limit()
                self._state[_LIMIT] += _TICK_NS

    def _wait_until_idle(self, timeout_s: float) -> None:
        """Wait until each thread has been seen at rest."""
        end_s = time.monotonic() + timeout_s
        busy = self._processes.list_threads()
        while (busy := list(filter(is_thread_busy, busy))) and time.monotonic() < end_s:
            self._closed.wait(_WAKE_UP_S)


class RunningClock(AgingClock):
    """A clock that runs in real time, and skips ahead only while all threads rest together.

    Threads that pass requests to each other rest in turn. `AgingClock` skips ahead meanwhile, which
    would use up a budget of a few seconds. It also stands still, so that two events of a short run
    could have the same monotonic time.
    """

    def step(self, seconds: float) -> None:
        """Jump ahead. No process may be using the clock."""
        with self._lock:
            now_ns = time.monotonic_ns() + self._state[_OFFSET]
            self._state[_LIMIT] = min(now_ns, self._state[_LIMIT])
            super().step(seconds)
            self._state[_LIMIT] = _NO_LIMIT_NS

    def _tick_until_closed(self) -> None:
        while not self._closed.wait(_WAKE_UP_S):
            with self._lock:
                if self._is_idle():
                    self._state[_OFFSET] += _TICK_NS

    def _is_idle(self) -> bool:
        """Check each thread twice, because work can pass to one that was already checked."""
        threads = self._processes.list_threads()
        return not any(map(is_thread_busy, [*threads, *threads]))
