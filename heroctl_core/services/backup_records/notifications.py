"""Wake the threads and requests of this node that wait for a backup record to change."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from time import monotonic
from typing import TypeVar

from ...raft.interface import Replicator
from ...state.rows import BACKUPS

T = TypeVar("T")


class RecordNotifier:
    """The subscriptions to the changes of all backup records. Thread-safe."""

    def __init__(self, replicator: Replicator) -> None:
        self._replicator = replicator
        self._lock = threading.Lock()
        self._is_listening = False
        self._subscribers: set[Callable[[], object]] = set()
        self._fingerprint: int | None = None

    @contextmanager
    def subscribe(self, notify: Callable[[], object]) -> Iterator[None]:
        """Call `notify` after each change during this block. It must not block the engine."""
        with self._lock:
            if not self._is_listening:  # The writes of a node without backups need no listener.
                self._replicator.on_change(self._notify_if_changed)
                self._is_listening = True
        self._subscribers.add(notify)
        try:
            yield
        finally:
            self._subscribers.discard(notify)

    def read_until(
        self, read: Callable[[], T], is_final: Callable[[T], bool], timeout_s: float
    ) -> T:
        """Call `read` now and after each change. Return its final result, or the last in time."""
        until_s = monotonic() + timeout_s
        changed = threading.Event()
        with self.subscribe(changed.set):
            while True:
                result = read()
                remaining_s = until_s - monotonic()
                if is_final(result) or remaining_s <= 0 or not changed.wait(remaining_s):
                    return result
                changed.clear()

    def _notify_if_changed(self) -> None:
        fingerprint = self._replicator.machine.fingerprint(BACKUPS)
        if fingerprint != self._fingerprint:
            self._fingerprint = fingerprint
            for notify in self._subscribers.copy():
                notify()
