"""A thread pool that keeps working after the main thread has ended."""

from __future__ import annotations

import queue
import threading
import weakref
from collections import deque
from collections.abc import Callable
from concurrent.futures import Executor, Future
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from .library_threads import create_library_thread, join_threads
from .signal_safe import SignalSafeCondition
from .starts import try_start

T = TypeVar("T")
_Job = tuple[Future[Any], Callable[[], object]]


class DaemonThreadPool(Executor):
    """An executor with up to `size` daemon threads, which start on demand. Thread-safe.

    The pool of the standard library refuses work as soon as the main thread ends, although other
    threads and `atexit` handlers still need their locks and their node.
    """

    def __init__(self, size: int, name: str = "heroctl-pool") -> None:
        self._size = size
        self._name = name
        # None tells the threads to exit. gevent may replace the class after this module's import.
        self._jobs: queue.SimpleQueue[_Job | None] = queue.SimpleQueue()
        self._idle: deque[None] = deque()  # It has one item for each idle thread.
        self._threads: list[threading.Thread] = []
        self._lock = threading.RLock()  # It is reentrant, because a signal handler may submit.
        self._is_shut_down = False
        weakref.finalize(self, self._jobs.put, None).atexit = False

    def submit(self, function: Callable[..., T], /, *args: Any, **kwargs: Any) -> Future[T]:
        """Schedule a call and return its future. Raise RuntimeError after `shutdown`."""
        future: Future[T] = Future()
        future._condition = SignalSafeCondition()  # An interrupted caller must not block a thread.
        job = future, partial(function, *args, **kwargs)
        with self._lock:
            if self._is_shut_down:
                raise RuntimeError("cannot submit work: the thread pool has been shut down")
            try:
                self._idle.pop()
            except IndexError:
                if len(self._threads) < self._size:
                    self._try_start_thread()
            if self._threads:
                self._jobs.put(job)
                return future
        _run_job(*job)  # No thread could be started.
        return future

    def shutdown(self, wait: bool = True, *, cancel_futures: bool = False) -> None:
        """Refuse further work, and let the threads exit once the queue is empty."""
        with self._lock, suppress(queue.Empty):
            self._is_shut_down = True
            while cancel_futures:
                if job := self._jobs.get_nowait():
                    job[0].cancel()
        self._jobs.put(None)
        if wait:
            join_threads(self._threads)

    def join(self) -> None:
        """Wait for the threads to exit after `shutdown`, even beyond the call's deadline."""
        for thread in self._threads:
            thread.join()

    def _try_start_thread(self) -> None:
        name = f"{self._name}_{len(self._threads)}"
        arguments = (self._jobs, self._idle)
        thread = create_library_thread(_run_jobs, args=arguments, name=name)
        if try_start(thread):
            self._threads.append(thread)


def _run_jobs(jobs: queue.SimpleQueue[_Job | None], idle: deque[None]) -> None:
    while job := jobs.get():
        _run_job(*job)
        del job  # An idle thread must not keep the result or the pool's owner alive.
        if jobs.empty():
            idle.append(None)
    jobs.put(None)


def _run_job(future: Future[Any], call: Callable[[], object]) -> None:
    if future.set_running_or_notify_cancel():
        try:
            result = call()
        except BaseException as error:  # noqa: BLE001 – the future passes it to the caller
            future.set_exception(error)
            del future  # Break the reference cycle through the traceback.
        else:
            future.set_result(result)
