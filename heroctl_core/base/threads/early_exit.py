"""Call functions when the program exits, but before Python shuts its thread pools down.

After the main thread has ended, Python shuts down `concurrent.futures`, waits for the threads that
are not daemons, and only then calls the `atexit` functions. No public hook runs earlier.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from importlib import import_module
from typing import Final

_functions: Final[dict[Callable[[], None], None]] = {}


def register(function: Callable[[], None]) -> None:
    """Call `function` when the main thread ends."""
    _install_hook()
    _functions[function] = None


def unregister(function: Callable[[], None]) -> None:
    _functions.pop(function, None)


@cache
def _install_hook() -> None:
    if register_hook := getattr(threading, "_register_atexit", None):
        with suppress(RuntimeError):  # The main thread has already ended.
            import_module("concurrent.futures.thread")  # Hooks run in reverse order.
            register_hook(_call_functions)


def _call_functions() -> None:
    for function in reversed(list(_functions)):
        function()


def may_program_continue() -> bool:
    """Check for threads and processes that Python waits for. A task's threads are daemons."""
    ending = (threading.main_thread(), threading.current_thread())
    if any(not thread.daemon and thread not in ending for thread in threading.enumerate()):
        return True
    multiprocessing = sys.modules.get("multiprocessing")
    children = multiprocessing.active_children() if multiprocessing else ()
    return any(not child.daemon for child in children)
