"""The public handle of a controller, which starts and stops its reconcile loop."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Self

from ..base.blocking_handles import BlockingHandle
from ..base.hosts import is_reloader_parent
from ..base.threads.forks import detect_fork
from ..base.threads.library_threads import create_library_thread, join_threads
from ..base.threads.starts import try_start
from ..locks.shutdown import StoppingWork, wait_for_work
from .context import ControllerBackend
from .loop import ControllerSpec, ReconcileLoop, check_key

if TYPE_CHECKING:
    from ..locks.election import Election
    from ..locks.lock import Lock

LOCK_PREFIX: Final = "controller/"
_CLOSE_TIMEOUT_S: Final = 15.0

log = logging.getLogger("heroctl.controller")


class Controller(BlockingHandle):
    """A running reconcile loop, as returned by `control`. Thread-safe, and a context manager."""

    def __init__(
        self,
        backend: ControllerBackend,
        spec: ControllerSpec,
        elect: Callable[[str, Callable[[Lock], object]], Election] | None,
    ) -> None:
        self._backend = backend
        self._spec = spec
        self._mutex = threading.Lock()
        self._fork_count = detect_fork()
        self._is_closed = False
        self._grace_ends_s = math.inf  # Only the first shutdown starts the grace period.
        self._loop: ReconcileLoop | None = None
        self._election = None if elect is None else elect(LOCK_PREFIX + spec.name, self._lead)
        if elect is None and not is_reloader_parent():
            self._start_loop(None)

    def enqueue(self, key: str) -> None:
        """Reconcile a key as soon as possible, for example after an event outside the cluster.

        This never blocks. It has no effect after `close`, or while another process is elected.

        Args:
            key: The key to pass to `reconcile`.

        Raises:
            UsageError: The key is not text.
        """
        check_key(key)
        if (loop := self._loop) is not None:
            loop.queue.add(key)

    def close(self) -> None:
        """Stop the controller, and leave its election if it has one. Idempotent.

        This waits up to 15 seconds for the calls of `reconcile` that are in progress.
        """
        if detect_fork() != self._fork_count:  # The loop runs in the parent.
            return
        work = self._begin_shutdown()
        if threading.current_thread() in self._list_workers() and self._election is not None:
            # The election keeps its lock until this call of `reconcile` has returned.
            if not try_start(create_library_thread(self.close, name="heroctl-controller")):
                self._election._withdraw_candidacy()
            return
        wait_for_work([work])

    def _begin_shutdown(self) -> StoppingWork:
        """Start no further call of `reconcile`, and start the grace period of the running ones."""
        with self._mutex:
            self._is_closed = True
            self._grace_ends_s = min(self._grace_ends_s, time.monotonic() + _CLOSE_TIMEOUT_S)
            loop = self._loop
        if loop is not None:
            loop.stop()
        return StoppingWork(
            self._election,
            self._list_workers,
            self._grace_ends_s,
            needs_lock=lambda: bool(self._list_workers()),
            report_overrun=self._report_overrun,
        )

    def _list_workers(self) -> list[threading.Thread]:
        loop = self._loop
        return [] if loop is None else loop.list_workers()

    def _report_overrun(self) -> None:
        log.warning("controller %s stopped during a reconcile", self._spec.name)

    def __repr__(self) -> str:
        state = "closed" if self._is_closed else "running" if self._loop else "standing by"
        return f"<Controller {self._spec.name}, {state}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _abandon(self) -> None:
        self.close()

    def _start_loop(self, lock: Lock | None) -> ReconcileLoop | None:
        with self._mutex:
            if not self._is_closed:
                self._loop = ReconcileLoop(self._backend, self._spec, lock)
                self._loop.start()
            return self._loop

    def _lead(self, lock: Lock) -> None:
        """Run a loop while `lock` is held. The next term starts only after its workers end."""
        try:
            if (loop := self._start_loop(lock)) is not None:
                lock.lost.wait()
                loop.stop()
        finally:
            join_threads(self._list_workers())
            self._loop = None
