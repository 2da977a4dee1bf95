"""Run a node's periodic background tasks. Each task decides for itself whether work is due."""

from __future__ import annotations

import logging
import math
import threading
from collections.abc import Callable
from functools import wraps
from typing import Final

from ...errors import HeroctlError
from .library_threads import create_library_thread, join_threads
from .starts import start_or_refuse, start_when_possible

INTERVAL_S: Final = 5.0

log = logging.getLogger("heroctl.duties")

PeriodicTask = Callable[[], object]


def skip_while_paused(is_paused: Callable[[], bool], *tasks: PeriodicTask) -> list[PeriodicTask]:
    """Wrap `tasks` so that they do nothing while `is_paused()` returns True."""

    def make_pausable(task: PeriodicTask) -> PeriodicTask:
        return wraps(task)(lambda: None if is_paused() else task())

    return [make_pausable(task) for task in tasks]


class PeriodicRunner:
    """A background thread that calls each of its tasks every `every_s` seconds.

    If the interval can change, pass a function that returns it.
    """

    def __init__(
        self, *tasks: PeriodicTask, every_s: float | Callable[[], float] = INTERVAL_S
    ) -> None:
        self._tasks = tasks
        self._get_interval_s = every_s if callable(every_s) else lambda: every_s
        self._failures: dict[PeriodicTask, Exception] = {}  # the error of each task's last call
        self._stopped = threading.Event()
        self._create_thread()

    def _create_thread(self) -> threading.Thread:
        self._thread = create_library_thread(self._run_until_stopped, name="heroctl-periodic")
        return self._thread

    def start(self, *, may_wait: bool = False) -> None:
        """Start the thread. With `may_wait`, block until that is possible or `close` is called."""
        if may_wait:
            start_when_possible(self._create_thread, self._stopped.wait)
        else:
            start_or_refuse(self._thread)

    def close(self, wait_s: float = math.inf) -> None:
        """Stop the thread and wait for running tasks, for at most `wait_s` seconds."""
        self._stopped.set()
        join_threads([self._thread], wait_s)

    def run_all(self) -> None:
        """Call every task once. A task that fails does not prevent the others from running."""
        for task in self._tasks:
            try:
                task()
            except HeroctlError as error:  # The task is retried after the interval.
                if self._record_task_failure(task, error):
                    log.warning("%s: %s", task.__qualname__, error)
            # A bug in one task must not end this thread, or certificates would expire.
            except Exception as error:
                if self._record_task_failure(task, error):
                    log.exception("periodic task %s failed", task.__qualname__)
            else:
                if self._failures.pop(task, None) is not None:
                    log.info("periodic task %s works again", task.__qualname__)

    def list_warnings(self) -> list[str]:
        """Return a warning for each task whose last call hit an unexpected error. Thread-safe."""
        return [
            f"the periodic task {task.__qualname__} fails with {type(error).__name__}: see the log"
            for task, error in self._failures.copy().items()
            if not isinstance(error, HeroctlError)
        ]

    def _record_task_failure(self, task: PeriodicTask, error: Exception) -> bool:
        """Record a failure, and return whether it differs from that of the previous call."""
        previous = self._failures.get(task)
        self._failures[task] = error
        return repr(previous) != repr(error)

    def _run_until_stopped(self) -> None:
        while not self._stopped.wait(self._get_interval_s()):
            self.run_all()
