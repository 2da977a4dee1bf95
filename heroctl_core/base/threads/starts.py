"""Start threads in a process that may have reached its limit of threads.

A burst of requests in the host can use up a container's limit at any time, and Python 3.12 starts
no thread in an `atexit` function. Neither may stop a running node, or end one of its loops.

Before 3.11.6, Python may crash with SIGSEGV if it exits while a thread is starting (gh-108987). A
node's threads still run then, for example if a signal has interrupted `close`. They therefore start
no further thread once all `atexit` functions have run.
"""

from __future__ import annotations

import atexit
import logging
import os
import sys
import threading
import time
from collections.abc import Callable
from typing import Final

from ...errors import Overloaded
from .library_threads import is_library_thread

NO_THREAD: Final = "the process cannot start another thread"
_RETRY_S: Final = 0.2
_EXIT_TIMEOUT_S: Final = 1.0

log = logging.getLogger("heroctl")

_is_exiting = threading.Event()
# Each has the id of its process, because a forked child must not wait for its parent's threads.
_starting: Final[dict[threading.Thread, int]] = {}


def _end_thread_starts() -> None:
    _is_exiting.set()
    until_s = time.monotonic() + _EXIT_TIMEOUT_S
    while os.getpid() in _starting.copy().values() and time.monotonic() < until_s:
        time.sleep(0.001)


class _ExitGuard:
    """An `atexit` function that takes effect after all others, which may still need threads.

    These versions of Python release their `atexit` functions once the last one has run.
    """

    _was_called = False  # `atexit._clear` releases them too, but calls none.

    def __call__(self) -> None:
        self._was_called = True

    def __del__(self) -> None:
        if self._was_called:
            _end_thread_starts()


if sys.version_info[:3] < (3, 11, 6):
    atexit.register(_ExitGuard())


def try_start(thread: threading.Thread) -> bool:
    """Start a thread, or return False. Another attempt needs a new `Thread`."""
    try:
        _starting[thread] = os.getpid()  # This precedes the check, so that an exit cannot miss it.
        # The program's own threads are its own responsibility, and are never refused.
        if _is_exiting.is_set() and is_library_thread(threading.current_thread()):
            return False
        thread.start()
    except RuntimeError:
        return False
    finally:
        _starting.pop(thread, None)
    return True


def start_or_refuse(thread: threading.Thread) -> None:
    """Start a thread, or raise Overloaded."""
    if not try_start(thread):
        raise Overloaded(NO_THREAD, hint="retry, or raise its limit (pids.max or ulimit -u)")


def start_or_run(thread: threading.Thread) -> None:
    """Start a thread, or do its work on the calling thread."""
    if not try_start(thread):
        thread.run()


def start_when_possible(
    create: Callable[[], threading.Thread], is_cancelled_after: Callable[[float], bool]
) -> bool:
    """Start a thread from `create` as soon as possible. Return False if cancelled first.

    Between attempts, `is_cancelled_after` waits for some seconds, as `Event.wait` does.
    """
    thread = create()
    if try_start(thread):
        return True
    log.warning("%s is waiting, because %s", thread.name, NO_THREAD)
    while not is_cancelled_after(_RETRY_S):
        if try_start(create()):
            return True
    return False
