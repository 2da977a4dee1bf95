"""Detect forks, so that a child never uses its parent's connections, locks or threads.

A server that forks from C, such as uWSGI, runs none of Python's fork hooks. Every object that
registers here must therefore call `detect_fork` before it uses what it may have inherited.
"""

from __future__ import annotations

import os
import sys
import threading
from contextlib import ExitStack
from typing import Any, Final, Protocol
from weakref import WeakSet

from .. import portable


class ForkAware(Protocol):
    """An object with descriptors, locks or threads that a forked child must not use."""

    def reset_after_fork(self) -> None: ...


class _Process:
    """The process for which the registered objects were last reset."""

    pid = os.getpid()
    fork_count = 0


_REGISTERED: Final[WeakSet[ForkAware]] = WeakSet()
# Each process has its own lock, because a thread of the parent may hold an inherited one.
_RESET_LOCKS: Final[dict[int, threading.RLock]] = {}
_resetting_pids: Final[set[int]] = set()


def register_fork_cleanup(owner: ForkAware) -> None:
    """Have `owner.reset_after_fork()` called once in every forked child. The reference is weak."""
    detect_fork()  # An object that was created after the fork must not be reset.
    _REGISTERED.add(owner)


def detect_fork() -> int:
    """Reset the registered objects if this is a new child, and return the number of forks so far.

    Thread-safe. Other threads wait until all objects have been reset.
    """
    if (pid := os.getpid()) != _Process.pid:
        with _RESET_LOCKS.setdefault(pid, threading.RLock()):
            if pid != _Process.pid and pid not in _resetting_pids:
                _reset_registered(pid)
    return _Process.fork_count


def _reset_registered(pid: int) -> None:
    _resetting_pids.add(pid)
    _Process.fork_count += 1
    try:
        # If one object cannot start its thread, the others must still drop the parent's locks.
        with ExitStack() as resets:
            for owner in list(_REGISTERED):
                resets.callback(owner.reset_after_fork)
    finally:
        _Process.pid = pid
        _resetting_pids.clear()


def _chain_uwsgi_hook(uwsgi: Any) -> None:
    """Detect the fork as soon as a worker starts, because it may only be waiting for callbacks."""
    previous_hook = getattr(uwsgi, "post_fork_hook", lambda: None)

    def post_fork_hook() -> None:
        detect_fork()
        previous_hook()

    uwsgi.post_fork_hook = post_fork_hook


portable.after_fork_in_child(detect_fork)
if "uwsgi" in sys.modules:
    _chain_uwsgi_hook(sys.modules["uwsgi"])
