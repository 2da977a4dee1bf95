"""Close the nodes and clients that are still open when their process ends.

At a normal exit, running tasks finish first, while thread pools still work. An `atexit` function
then closes each node or client, and a failure makes the exit status 1.

If the program has no handler for SIGTERM, that signal unwinds the main thread as Ctrl-C does. The
handler must not call `close`, because the interrupted code may hold a lock that a hook or the
logger needs. Another thread closes what is left, in case the program catches SystemExit or has
other threads. The signal then ends the process, as it would have done without a handler. After a
failure, the exit status is 1 instead.

There is no lock here, because a signal handler may interrupt any of this code.
"""

from __future__ import annotations

import _thread
import atexit
import logging
import os
import signal
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from typing import Final, NoReturn

from ...errors import PartialCopy
from .. import portable
from . import early_exit, signal_waker
from .library_threads import is_library_thread

_UNWIND_S: Final = 1.0  # The main thread has this long to reach `close` after SIGTERM.
_SIGTERM_STATUS: Final = 128 + signal.SIGTERM


class _Process:
    """The state of this process. A forked child resets it."""

    is_terminating = False
    has_failed = False


_closers: Final[dict[AutoCloser, None]] = {}  # In the order of their registration.


class AutoCloser:
    """Closes one node or client when the process ends, unless the program has closed it."""

    def __init__(
        self,
        close: Callable[[], None],
        finish_runs: Callable[[], None],
        compute_stop_timeout_s: Callable[[], float],
        *,
        survives_fork: bool,
    ) -> None:
        """Prepare to call `finish_runs` and `close`, whose body must run inside `closing`."""
        self._close = close
        self._finish_runs = finish_runs
        self._compute_stop_timeout_s = compute_stop_timeout_s
        self._survives_fork = survives_fork
        self._closing_threads: list[threading.Thread] = []

    def register(self) -> None:
        """Close at the end of this process, and handle SIGTERM if nothing else does."""
        if self not in _closers:
            _closers[self] = None
            atexit.register(self._close_at_exit)
            early_exit.register(self._finish_runs_at_exit)
        _prepare_multiprocessing_child(os.getpid())
        _install_handler()

    def _unregister(self) -> None:
        if self in _closers:
            _closers.pop(self, None)
            atexit.unregister(self._close_at_exit)
            early_exit.unregister(self._finish_runs_at_exit)

    @contextmanager
    def closing(self) -> Iterator[None]:
        """Run the body of `close`, which SIGTERM does not interrupt but waits for."""
        thread = threading.current_thread()
        self._closing_threads.append(thread)
        try:
            yield
        except PartialCopy as error:
            if _Process.is_terminating:  # The process may end before the caller sees the error.
                _print_error(error)
                _Process.has_failed = True
            elif _is_main_thread() and not thread.is_alive():  # Python ignores errors in `atexit`.
                _fail_process()
            raise
        finally:
            with suppress(ValueError):  # A hook has forked, and this is the child.
                self._closing_threads.remove(thread)
            # After a `close` in a task or hook, the program still has to learn the result.
            if not self._closing_threads and not is_library_thread(thread):
                self._unregister()
                _finish_if_all_closed()

    def _finish_runs_at_exit(self) -> None:
        if _Process.is_terminating or not early_exit.may_program_continue():
            self._finish_runs()

    def _close_at_exit(self) -> None:
        try:
            self._close()
        except PartialCopy as error:
            if not _Process.is_terminating:
                _print_error(error)
            _fail_process()
        except Exception:
            _fail_process()
            raise


def _print_error(error: PartialCopy) -> None:
    """Report an error as Python reports an uncaught one, whatever the log's configuration."""
    with suppress(OSError, ValueError):  # The stream may be closed.
        sys.excepthook(type(error), error.with_traceback(None), None)


def _fail_process() -> None:
    _Process.has_failed = True
    portable.set_exit_status(1)


def _close_all() -> None:
    """Close everything that no other thread is closing, the newest first."""
    with ExitStack() as stack:
        for closer in list(_closers):
            stack.callback(_close_unless_closing, closer)


def _close_unless_closing(closer: AutoCloser) -> None:
    if closer in _closers and all(map(is_library_thread, closer._closing_threads.copy())):
        closer._close_at_exit()


def _flush_output() -> None:
    for stream in (sys.stdout, sys.stderr):
        with suppress(AttributeError, OSError, ValueError, RuntimeError):  # It may be unusable.
            stream.flush()


# -- Children of `multiprocessing`


@cache
def _prepare_multiprocessing_child(_pid: int) -> None:
    """Register a finalizer in a child that ends with `os._exit`, and so skips `atexit`."""
    multiprocessing = sys.modules.get("multiprocessing")
    if multiprocessing is None or multiprocessing.parent_process() is None:
        return
    if multiprocessing.get_start_method(allow_none=True) != "spawn":
        from multiprocessing.util import Finalize

        Finalize(None, _end_multiprocessing_child, exitpriority=-sys.maxsize)  # It runs last.


def _end_multiprocessing_child() -> None:
    # Older versions of Python wait for the child's threads only after its finalizers.
    getattr(threading, "_shutdown", lambda: None)()
    try:
        _close_all()
    finally:
        if _Process.has_failed:
            _flush_output()
            os._exit(1)


# -- SIGTERM


def _install_handler() -> None:
    is_default = signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
    if is_default and _is_main_thread() and not portable.is_signal_caught(signal.SIGTERM):
        with suppress(ValueError):  # A subinterpreter, as under mod_wsgi, has no handlers.
            signal.signal(signal.SIGTERM, _handle_sigterm)
            signal_waker.start(_is_handler_installed)


def _remove_handler() -> None:
    if _is_main_thread():
        if _is_handler_installed():
            signal.signal(signal.SIGTERM, signal.SIG_DFL)
        signal_waker.stop()


def _is_handler_installed() -> bool:
    return signal.getsignal(signal.SIGTERM) is _handle_sigterm


def _handle_sigterm(*_: object) -> None:
    if not _is_handler_installed():
        return  # The program's own handler has called its predecessor.
    # A second signal ends the process immediately. Process 1 of a container needs a handler.
    is_init = os.getpid() == 1
    signal.signal(
        signal.SIGTERM, (lambda *_: os._exit(_SIGTERM_STATUS)) if is_init else signal.SIG_DFL
    )
    _Process.is_terminating = True
    closers = list(_closers)
    if not closers:  # Another thread has closed the last one, and could not remove this handler.
        _end_with_sigterm()
    for function in (_close_after_unwinding, _end_after_stop_timeout):
        with suppress(RuntimeError):  # The program is exiting, or has reached its limit of threads.
            # `Thread.start` would block, which gevent forbids in a handler.
            _thread.start_new_thread(function, ())
    if not any(threading.main_thread() in closer._closing_threads for closer in closers):
        raise SystemExit(_SIGTERM_STATUS)


def _close_after_unwinding() -> None:
    time.sleep(_UNWIND_S)
    _close_all()


def _end_after_stop_timeout() -> None:
    time.sleep(sum(closer._compute_stop_timeout_s() for closer in list(_closers)))
    _end_with_sigterm()  # It logs nothing, because a blocked log may be what has stopped `close`.


def _finish_if_all_closed() -> None:
    if _closers:
        return
    _remove_handler()
    if _Process.is_terminating:
        logging.shutdown()
        _flush_output()
        _end_with_sigterm()


def _end_with_sigterm() -> NoReturn:
    if _Process.has_failed:  # A supervisor takes the signal for a clean stop.
        os._exit(1)
    os.kill(os.getpid(), signal.SIGTERM)
    os._exit(_SIGTERM_STATUS)  # Process 1 of a container survives an unhandled signal.


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


# -- Forks

_forking_threads: Final = set[int]()


def _block_sigterm_for_fork() -> None:
    """Delay a SIGTERM for the child until its handler is removed, or Python would drop it."""
    if _is_handler_installed():
        blocked = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
        if signal.SIGTERM not in blocked:
            _forking_threads.add(threading.get_ident())


def _unblock_sigterm_after_fork() -> None:
    if threading.get_ident() in _forking_threads:
        _forking_threads.remove(threading.get_ident())
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def _reset_after_fork() -> None:
    """Forget the parent's nodes, and restore SIGTERM, with which pools end their workers."""
    _Process.is_terminating = _Process.has_failed = False
    for closer in list(_closers):
        closer._closing_threads.clear()
        if not closer._survives_fork:
            closer._unregister()
    _remove_handler()


portable.after_fork_in_child(_reset_after_fork)
portable.around_fork(_block_sigterm_for_fork, _unblock_sigterm_after_fork)
