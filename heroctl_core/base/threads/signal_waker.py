"""Wake the main thread when another thread has received SIGTERM.

Python runs a handler only on the main thread. A thread that is just starting can take the signal
from it, and a main thread in a wait without a timeout then never runs the handler. Python still
writes the signal's number to the wakeup descriptor. A thread reads it there, and interrupts the
wait with SIGURG. Sending SIGTERM again could arrive after the handler, as a second request.

An event loop that uses the wakeup descriptor keeps it, because the loop wakes the main thread.
Only the main thread may call these functions.
"""

from __future__ import annotations

import _thread
import os
import signal
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from .. import portable

_WAKE_EVERY_S: Final = 0.1
_WAKES_MAX: Final = 50  # Another thread can take SIGURG too.
_JOIN_TIMEOUT_S: Final = 1.0


class _Waker:
    """The sockets of the wakeup descriptor, and the thread that reads them."""

    def __init__(self, is_handler_due: Callable[[], bool]) -> None:
        self._is_handler_due = is_handler_due
        self._has_woken = False
        self._pid = os.getpid()
        self._reader, self.writer = socket.socketpair()
        self._reader.setblocking(True)
        self.writer.setblocking(False)
        self._running = _thread.allocate_lock()

    def try_start(self) -> bool:
        with suppress(RuntimeError):  # The program is exiting, or has reached its limit of threads.
            # Under gevent, a `Thread` fails when it ends after a fork or a late monkey patch.
            _thread.start_new_thread(self._run, ())
            return self._running.acquire()
        return False

    def _run(self) -> None:
        with suppress(OSError):  # A greenlet survives a fork, which closes its socket.
            while numbers := self._reader.recv(256):
                if signal.SIGTERM in numbers:
                    self._wake_main_thread()
        self._running.release()

    def _wake_main_thread(self) -> None:
        self._has_woken = False
        for _ in range(_WAKES_MAX):
            time.sleep(_WAKE_EVERY_S)
            if self._has_woken or not self._is_handler_due():
                return
            os.kill(os.getpid(), signal.SIGURG)

    def handle_sigurg(self, *_: object) -> None:
        self._has_woken = True

    def close(self) -> None:
        if self._pid == os.getpid():  # A forked child shares the sockets with its parent.
            self.writer.shutdown(socket.SHUT_WR)
            self._running.acquire(timeout=_JOIN_TIMEOUT_S)
        self._reader.close()
        self.writer.close()


_wakers: Final[list[_Waker]] = []  # At most one.


def start(is_handler_due: Callable[[], bool]) -> None:
    """After each SIGTERM, wake the main thread if `is_handler_due` returns True."""
    # Trio sets the wakeup descriptor itself, and warns if it finds one.
    if _wakers or portable.IS_WINDOWS or "trio" in sys.modules:
        return
    is_default = signal.getsignal(signal.SIGURG) == signal.SIG_DFL
    if not is_default or portable.is_signal_caught(signal.SIGURG):
        return
    waker = _Waker(is_handler_due)
    if waker.try_start() and _replace_wakeup_fd(-1, waker.writer.fileno()):
        signal.signal(signal.SIGURG, waker.handle_sigurg)
        _wakers.append(waker)
    else:
        waker.close()


def stop() -> None:
    """Undo `start`, unless an event loop has taken the descriptor's place and may put it back."""
    if _wakers and _replace_wakeup_fd(_wakers[0].writer.fileno(), -1):
        waker = _wakers.pop()
        waker.close()
        if signal.getsignal(signal.SIGURG) == waker.handle_sigurg:
            signal.signal(signal.SIGURG, signal.SIG_DFL)


def _replace_wakeup_fd(old_fd: int, new_fd: int) -> bool:
    """Set `new_fd`, unless the current wakeup descriptor is somebody else's."""
    current_fd = signal.set_wakeup_fd(new_fd, warn_on_full_buffer=False)
    if current_fd not in (old_fd, -1):
        signal.set_wakeup_fd(current_fd, warn_on_full_buffer=False)
    return current_fd in (old_fd, -1)
