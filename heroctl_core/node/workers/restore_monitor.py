"""Call `after_restore` in the callers of `connect`, which hold the derived data and a client."""

from __future__ import annotations

import _thread
import threading
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from ...base.threads.forks import register_fork_cleanup
from ...errors import HeroctlError
from ..hooks.restore_hooks import RestoreHooks

_POLL_INTERVAL_S: Final = 1.0


class RestoreMonitor:
    """A thread that asks the node for its latest restore until `close`, also in forked children."""

    def __init__(self, read_restored_revision: Callable[[], int]) -> None:
        self._read_restored_revision = read_restored_revision
        self._closed = threading.Event()

    def start(self, hooks: RestoreHooks) -> None:
        """Start the thread, unless no extension has a hook."""
        self._hooks = hooks
        if hooks.extensions:
            register_fork_cleanup(self)
            # NodeSupervisor.start explains why this is not a Thread.
            _thread.start_new_thread(self._poll, (self._closed,))

    def reset_after_fork(self) -> None:
        """Continue in a forked child, which has its own copy of the derived data."""
        if not self._closed.is_set():
            self._closed = threading.Event()
            self.start(self._hooks)

    def close(self) -> None:
        self._closed.set()

    def _poll(self, closed: threading.Event) -> None:
        # Under gevent this thread survives a fork, and then leaves the work to its successor.
        while not closed.wait(_POLL_INTERVAL_S) and closed is self._closed:
            with suppress(HeroctlError):  # The node is restarting or has no quorum.
                revision = self._read_restored_revision()
                if not closed.is_set():
                    self._hooks.call_due(revision)
