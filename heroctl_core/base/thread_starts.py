"""Start threads in a process that may have reached its limit of threads.

A burst of requests in the host can use up a container's limit at any time, and Python 3.12 starts
no thread in an `atexit` function. Neither may stop a running node, or end one of its loops.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable
from typing import Final

from ..errors import Overloaded

NO_THREAD: Final = "the process cannot start another thread"
_RETRY_S: Final = 0.2

log = logging.getLogger("heroctl")


def try_start(thread: threading.Thread) -> bool:
    """Start a thread, or return False. Another attempt needs a new `Thread`."""
    try:
        thread.start()
    except RuntimeError:
        return False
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
