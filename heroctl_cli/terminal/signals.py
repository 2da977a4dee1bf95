"""Let a command wait for signals or clean up after SIGTERM, and reap orphans."""

from __future__ import annotations

import os
import signal
import sys
import threading
from collections.abc import Collection, Iterator
from contextlib import contextmanager, suppress
from queue import Empty, SimpleQueue
from typing import Final

# The kernel may deliver a signal to any thread, but Python runs the handler only when the main
# thread wakes up. A main thread that waited without a timeout would therefore miss SIGTERM.
POLL_INTERVAL_S: Final = 1.0
_CLEANUP_TIMEOUT_S: Final = 5.0


@contextmanager
def clean_up_on_sigterm() -> Iterator[None]:
    """On SIGTERM, leave the block as on Ctrl-C, and then let the signal kill the process.

    By default, SIGTERM skips the `with` and `finally` blocks that delete temporary files. If the
    signal is already ignored or handled, or this is not the main thread, nothing changes.
    """
    is_main_thread = threading.current_thread() is threading.main_thread()
    is_unhandled = signal.getsignal(signal.SIGTERM) is signal.SIG_DFL
    if sys.platform == "win32" or not (is_main_thread and is_unhandled):
        yield
        return
    is_terminating = False

    def begin_cleanup(*_: object) -> None:
        nonlocal is_terminating
        if is_terminating:
            return  # timeout(1) sends the signal twice, which must not interrupt the cleanup.
        is_terminating = True
        # The cleanup may block on a stalled destination or a full pipe.
        signal.signal(signal.SIGALRM, _die_of_sigterm)
        signal.setitimer(signal.ITIMER_REAL, _CLEANUP_TIMEOUT_S)
        sys.exit(128 + signal.SIGTERM)

    try:
        signal.signal(signal.SIGTERM, begin_cleanup)
        yield
    finally:
        if is_terminating:
            _die_of_sigterm()
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


def _die_of_sigterm(*_: object) -> None:
    """End the process so that its parent sees it as killed by SIGTERM."""
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    signal.raise_signal(signal.SIGTERM)
    os._exit(128 + signal.SIGTERM)  # Process 1 of a container survives an unhandled signal.


@contextmanager
def ignore_unhandled_sighup() -> Iterator[None]:
    """Ignore SIGHUP until the block installs a handler, and again from its end until the exit.

    A request to reload must not kill a process that is importing its modules or exiting. The block
    must install its handler before it reads the configuration, or a request could be lost, and
    before it starts a process, which would inherit the ignored signal.
    """
    if sys.platform == "win32":
        yield
        return
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        yield
    finally:
        signal.signal(signal.SIGHUP, signal.SIG_IGN)  # Python removes handlers while it exits.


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
