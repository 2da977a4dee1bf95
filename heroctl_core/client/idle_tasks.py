"""Track which scheduled tasks have no run due, so that a client need not poll them."""

from __future__ import annotations

import logging
import threading
from typing import Final

from ..base.portable import seconds_since_boot
from ..base.threads.library_threads import create_library_thread
from ..base.threads.starts import try_start
from ..errors import HeroctlError
from .blocking.calls import ClientTransport
from .blocking.watching import Watch
from .retry import REQUEST_TIMEOUT_S

_REOPEN_DELAY_S: Final = 10.0

log = logging.getLogger("heroctl.tasks")


class IdleTasks:
    """Tracks the scheduled tasks that have no run due, so that a client can skip polling them.

    A watch on the tasks reports changes, such as a request for a manual run. While the watch is not
    open, no task counts as idle, so every task is polled. Thread-safe.
    """

    def __init__(self, calls: ClientTransport) -> None:
        self._calls = calls
        self._idle: dict[str, tuple[int, float]] = {}  # The record's revision, and until when.
        self._changed: dict[str, int] = {}  # The latest revision that the watch has reported.
        self._watch: Watch | None = None
        self._has_watch_ended = False
        self._thread: threading.Thread | None = None
        self._lock = threading.Lock()
        self._closed = threading.Event()

    def is_idle(self, name: str) -> bool:
        """Return whether the task is known to have no run due, so that it need not be polled."""
        revision, until_s = self._idle.get(name, (0, 0.0))
        return seconds_since_boot() < until_s and self._changed.get(name, 0) <= revision

    def has_changed(self, name: str) -> bool:
        """Return whether the task may have changed since `mark_idle`, as for a manual run.

        This includes a task that was marked before the watch opened. It is False while the watch is
        broken, which may last forever.
        """
        if (idle := self._idle.get(name)) is None:
            return self._watch is not None or not self._has_watch_ended
        revision, _ = idle
        return self._changed.get(name, 0) > revision

    def mark_idle(self, name: str, revision: int, seconds: float) -> None:
        """Record that the task has no run due for `seconds`, unless it changes after `revision`.

        While no watch on the tasks is open, nothing is recorded. The first call starts that watch.
        """
        with self._lock:
            if self._watch is not None:
                self._idle[name] = revision, seconds_since_boot() + seconds
            elif self._thread is None:
                self._thread = create_library_thread(
                    self._watch_task_changes, name="heroctl-task-watch"
                )
                if not try_start(self._thread):
                    self._thread = None  # The next poll tries again.

    def close(self) -> None:
        self._closed.set()
        if (watch := self._watch) is not None:
            watch.close()

    def _watch_task_changes(self) -> None:
        while not self._closed.is_set():
            try:
                self._watch = watch = Watch(self._calls, "tasks/", None, REQUEST_TIMEOUT_S).begin()
                if self._closed.is_set():
                    watch.close()
                for change in watch:
                    self._changed[change.name] = change.revision
            except HeroctlError as error:
                log.info("cannot watch tasks, so they are polled: %s", error)
            finally:
                with self._lock:
                    self._watch = None
                    self._has_watch_ended = True
                    self._idle = {}
                    self._changed = {}
            self._closed.wait(_REOPEN_DELAY_S)
