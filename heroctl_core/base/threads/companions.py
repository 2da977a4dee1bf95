"""Lend threads for the work that needs large buffers: writing, reading and verifying backups.

glibc gives each new thread a malloc arena, which keeps the buffers that the thread has freed. If
every backup started its own threads, an embedded node would fill one arena after another. While a
node runs, a returned companion therefore waits for the next caller, and reuses its buffers.

A library must not tune its host's allocator instead. Trimming helps little with these buffers, and
it blocks the host's allocations for as long as it scans the heap.

There is no lock, because a signal handler or the garbage collector may return a companion.
"""

from __future__ import annotations

import math
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import copy_context
from typing import Final, TypeVar
from weakref import WeakSet

from ... import limits
from ...errors import HeroctlError
from .deadlines import limit_wait
from .forks import detect_fork, register_fork_cleanup
from .library_threads import is_library_thread
from .pool import DaemonThreadPool

T = TypeVar("T")

_THREAD_NAME: Final = "heroctl-companion"
_SMALL_BYTES: Final = 256 * limits.KIB
_IDLE_MAX: Final = 4

_idle: Final[list[DaemonThreadPool]] = []
_keepers: Final[WeakSet[object]] = WeakSet()


class _ForkCleanup:
    def reset_after_fork(self) -> None:
        _idle.clear()
        _keepers.clear()


_FORK_CLEANUP: Final = _ForkCleanup()
register_fork_cleanup(_FORK_CLEANUP)


@contextmanager
def borrow_companion() -> Iterator[DaemonThreadPool]:
    """Yield a pool of one thread, which starts on demand, and which no other caller is using."""
    detect_fork()
    try:
        companion = _idle.pop()  # The one that was used last is the likeliest to have buffers.
    except IndexError:
        companion = DaemonThreadPool(1, _THREAD_NAME)
    is_reusable = False
    try:
        yield companion
        is_reusable = True
    except (HeroctlError, GeneratorExit):
        # Any other error may come from a signal handler. If that has interrupted the start of the
        # thread, the pool would start a second one, and run the steps of a stream out of order.
        is_reusable = True
        raise
    finally:
        if is_reusable and len(_idle) < _IDLE_MAX and not _are_threads_greenlets():
            _idle.append(companion)
        else:
            companion.shutdown(wait=False)
        if not _keepers:
            _end_idle_companions(wait=False)


def run_on_companion(work: Callable[[], T], size_bytes: float = math.inf) -> T:
    """Call `work`, which processes `size_bytes`, on a companion if that spares an arena.

    A dozen of a node's threads read an archive or load a whole state now and then. A thread of the
    host does its own work, because a signal may end its wait while the companion uses its files.
    """
    thread = threading.current_thread()
    is_node_thread = is_library_thread(thread) and not thread.name.startswith(_THREAD_NAME)
    has_deadline = limit_wait(math.inf) < math.inf  # It applies only to this thread.
    if size_bytes <= _SMALL_BYTES or not is_node_thread or not _keepers or has_deadline:
        return work()
    with borrow_companion() as companion:
        context = copy_context()  # The work may be cancellable.
        return companion.submit(lambda: context.run(work)).result()


def keep_companions(keeper: object) -> None:
    """Keep returned companions until `release_companions` is called with `keeper`."""
    detect_fork()
    _keepers.add(keeper)


def release_companions(keeper: object) -> None:
    """End the idle companions. Those in use end when they are returned, unless a keeper is left."""
    _keepers.discard(keeper)
    _end_idle_companions(wait=True)


def _are_threads_greenlets() -> bool:
    """Check whether gevent has replaced threads with greenlets, which are not worth keeping.

    A greenlet has no arena. If a worker of gevent's thread pool has started it, it also stops
    running when that worker becomes idle, so its next borrower would wait forever.
    """
    monkey = sys.modules.get("gevent.monkey")
    return monkey is not None and bool(monkey.is_module_patched("threading"))


def _end_idle_companions(*, wait: bool) -> None:
    with suppress(IndexError):
        while True:
            _idle.pop().shutdown(wait)
