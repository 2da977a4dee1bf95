"""Deliver signals through a queue, so that a command can wait for them, and reap orphans."""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Collection
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import Final

# The kernel may deliver a signal to any thread, but Python runs the handler only when the main
# thread wakes up. A main thread that waited without a timeout would therefore miss SIGTERM.
POLL_INTERVAL_S: Final = 1.0


def create_signal_queue(*signals: signal.Signals) -> SimpleQueue[int]:
    """Install handlers for `signals` and return a queue that receives their numbers.

    An Event would not be safe here. Its lock is held briefly during each wait, and a handler that
    ran at that moment would deadlock its own thread.
    """
    signal_queue: SimpleQueue[int] = SimpleQueue()
    for number in signals:
        signal.signal(number, lambda number, _: signal_queue.put(number))
    return signal_queue


def wait_for_signal(signal_queue: SimpleQueue[int], timeout_s: float) -> int | None:
    """Return the next signal number, or None if no signal arrives within `timeout_s`."""
    try:
        return signal_queue.get(timeout=timeout_s)
    except Empty:
        return None


def block_until_signal(signal_queue: SimpleQueue[int]) -> None:
    """Wait for the next signal, however long that takes."""
    while wait_for_signal(signal_queue, POLL_INTERVAL_S) is None:
        pass


def reap_orphans(own_children: Collection[int]) -> None:
    """Reap the exited processes that this one has adopted as process 1 of a container.

    The exit status of `own_children` is left for their `Popen` objects.
    """
    if sys.platform != "linux":
        return
    with suppress(ChildProcessError):
        while os.getpid() == 1:
            exited = os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
            if exited is None or exited.si_pid in own_children:
                return
            os.waitpid(exited.si_pid, 0)
