"""Spare a client the claims of tasks that have nothing to do."""

from __future__ import annotations

import logging
import threading
from typing import Final

from ..base.clock import seconds_since_boot
from ..errors import HeroctlError
from .blocking.calls import ClientTransport
from .blocking.watching import Watch

_OPEN_TIMEOUT_S: Final = 5.0
_REOPEN_DELAY_S: Final = 10.0

log = logging.getLogger("heroctl.tasks")


class IdleTasks:
    """Knows which tasks need no claim, because nothing is due and their records are unchanged.

    One watch reports the changes, such as a manual run. While it is not open, no task counts as
    idle, so the runners poll. Thread-safe.
    """

    def __init__(self, calls: ClientTransport) -> None:
        self._calls = calls
        self._idle: dict[str, tuple[int, float]] = {}  # The record's revision, and until when.
        self._changed: dict[str, int] = {}  # The latest revision that the watch has reported.
        self._watch: Watch | None = None
        self._thread: threading.Thread | None = None
        self._lock, self._closed = threading.Lock(), threading.Event()

    def is_idle(self, name: str) -> bool:
        """Check whether a claim for the task would find nothing to do."""
        revision, until_s = self._idle.get(name, (0, 0.0))
        return seconds_since_boot() < until_s and self._changed.get(name, 0) <= revision

    def mark_idle(self, name: str, revision: int, seconds: float) -> None:
        """Note a node's statement that the task's record at `revision` needs no claim for now."""
        with self._lock:
            if self._watch is not None:
                self._idle[name] = revision, seconds_since_boot() + seconds
            elif self._thread is None:
                self._thread = threading.Thread(
                    target=self._follow_changes, name="heroctl-task-watch", daemon=True
                )
                self._thread.start()

    def close(self) -> None:
        """End the watch."""
        self._closed.set()
        if (watch := self._watch) is not None:
            watch.close()

    def _follow_changes(self) -> None:
        while not self._closed.is_set():
            try:
                self._watch = watch = Watch(self._calls, "tasks/", None, _OPEN_TIMEOUT_S).begin()
                if self._closed.is_set():
                    watch.close()
                for change in watch:
                    self._changed[change.name] = change.revision
            except HeroctlError as error:
                log.info("cannot watch tasks, so they are polled: %s", error)
            finally:
                with self._lock:
                    self._watch, self._idle, self._changed = None, {}, {}
            self._closed.wait(_REOPEN_DELAY_S)
