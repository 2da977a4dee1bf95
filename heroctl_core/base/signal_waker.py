"""Wake the main thread when another thread has received SIGTERM.

Python runs a handler only on the main thread. A thread that is just starting can take the signal
from it, and a main thread in a wait without a timeout then never runs the handler. Python still
writes the signal's number to the wakeup descriptor. A thread reads it there, and interrupts the
wait with SIGURG. Sending SIGTERM again could arrive after the handler, as a second request.

An event loop that uses the wakeup descriptor keeps it, because the loop wakes the main thread.
Only the main thread may call these functions.
"""

from __future__ import annotations

import os
import signal
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from . import portable
from .thread_starts import try_start
from .threads import create_library_thread, join_threads

_WAKE_EVERY_S: Final = 0.1
_WAKES_MAX: Final = 50  # Another thread can take SIGURG too.


class _Waker:
    """The sockets of the wakeup descriptor, and the thread that reads them."""

    def __init__(self, is_handler_due: Callable[[], bool]) -> None:
        self.pid = os.getpid()
        self.reader, self.writer = socket.socketpair()
        self.reader.setblocking(True)
        self.writer.setblocking(False)
        self.thread = create_library_thread(self._run, name="heroctl-signal", args=[is_handler_due])

    def _run(self, is_handler_due: Callable[[], bool]) -> None:
        with suppress(OSError):  # A greenlet survives a fork, which closes its socket.
            while numbers := self.reader.recv(256):
                for _ in range(_WAKES_MAX if signal.SIGTERM in numbers else 0):
                    time.sleep(_WAKE_EVERY_S)
                    if not is_handler_due():
                        break
                    os.kill(os.getpid(), signal.SIGURG)

    def close(self) -> None:
        if self.pid == os.getpid():  # A forked child shares the sockets with its parent.
            self.writer.shutdown(socket.SHUT_WR)
            join_threads([self.thread])
        self.reader.close()
        self.writer.close()


_wakers: Final[list[_Waker]] = []  # At most one.


def start(is_handler_due: Callable[[], bool]) -> None:
    """After each SIGTERM, wake the main thread until `is_handler_due` returns False."""
    # Trio sets the wakeup descriptor itself, and warns if it finds one.
    if _wakers or portable.IS_WINDOWS or "trio" in sys.modules:
        return
    if signal.getsignal(signal.SIGURG) != signal.SIG_DFL or portable.is_signal_caught(
        signal.SIGURG
    ):
        return
    waker = _Waker(is_handler_due)
    if try_start(waker.thread) and _replace_wakeup_fd(-1, waker.writer.fileno()):
        signal.signal(signal.SIGURG, _ignore_signal)
        _wakers.append(waker)
    else:
        waker.close()


def stop() -> None:
    """Undo `start`, unless an event loop has taken the descriptor's place and may put it back."""
    if _wakers and _replace_wakeup_fd(_wakers[0].writer.fileno(), -1):
        _wakers.pop().close()
        if signal.getsignal(signal.SIGURG) is _ignore_signal:
            signal.signal(signal.SIGURG, signal.SIG_DFL)


def _replace_wakeup_fd(old_fd: int, new_fd: int) -> bool:
    """Set `new_fd`, unless the current wakeup descriptor is somebody else's."""
    current_fd = signal.set_wakeup_fd(new_fd, warn_on_full_buffer=False)
    if current_fd not in (old_fd, -1):
        signal.set_wakeup_fd(current_fd, warn_on_full_buffer=False)
    return current_fd in (old_fd, -1)


def _ignore_signal(*_: object) -> None:
    """Do nothing. Unlike SIG_IGN, a handler interrupts a wait."""
