"""Give up on a destination that hangs, once for all the reads of one operation.

Only silence counts. Any response, even an error, and any received data show that a destination is
alive, so a long listing or download is never cut short.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, wait
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Any, BinaryIO, Final, TypeVar, cast

from ...base.formatting import shell_quote
from ...base.thread_pool import DaemonThreadPool
from ...catalogue.backup_records import LOCAL_PREFIX
from ...errors import StorageUnavailable
from .base import BackupStorage, ListedObject, ObjectHead, ProgressCallback, no_progress

T = TypeVar("T")

GIVE_UP_AFTER_S: Final = 7.0  # This applies once another destination has answered.
_NOTE_AFTER_S: Final = 2.0
_POLL_S: Final = 0.2
_LISTING_BATCH: Final = 64

_DESTINATION: Final[ContextVar[_Destination | None]] = ContextVar("destination", default=None)


def report_activity(pause_s: float = 0.0) -> None:
    """Record that the destination of this thread's request has responded.

    `pause_s` is the delay before a retry, which is not the destination's silence. Raises
    StorageUnavailable if the destination was given up, which ends the request.
    """
    if (destination := _DESTINATION.get()) is not None:
        destination.check_not_given_up()
        destination.active_s = max(destination.active_s, time.monotonic() + pause_s)


@dataclass(slots=True)
class _Destination:
    name: str
    timeout_s: float
    active_s: float = 0.0
    has_answered: bool = False
    is_announced: bool = False
    failure: str | None = None

    def check_not_given_up(self) -> None:
        if self.failure is not None:
            longer = f"--dest {shell_quote(self.name)} waits for its timeout_s"
            raise StorageUnavailable(self.failure, hint=f"check that it is reachable ({longer})")

    def run(self, request: Callable[[], T]) -> T:
        token = _DESTINATION.set(self)
        try:
            result = request()
            report_activity()
        finally:
            _DESTINATION.reset(token)
        self.has_answered = True
        return result


class Watchdog:
    """A watch over the destinations of one operation. Thread-safe.

    `note` is called once for each destination that keeps the operation waiting.
    """

    def __init__(self, note: Callable[[str], object] = lambda _: None) -> None:
        self._note = note
        self._destinations: dict[str, _Destination] = {}

    def guard(self, storage: BackupStorage, timeout_s: float) -> BackupStorage:
        """Return a view of `storage` whose reads raise StorageUnavailable instead of hanging.

        `timeout_s` is the silence that is tolerated while no other destination has answered.
        """
        new = _Destination(storage.name, max(timeout_s, GIVE_UP_AFTER_S))
        destination = self._destinations.setdefault(storage.name, new)
        return cast("BackupStorage", _GuardedStorage(storage, partial(self._call, destination)))

    def _call(self, destination: _Destination, request: Callable[[], T]) -> T:
        destination.check_not_given_up()
        started_s, pool = time.monotonic(), DaemonThreadPool(1, "heroctl-read")
        future: Future[T] = pool.submit(destination.run, request)
        pool.shutdown(wait=False)
        while not wait([future], _POLL_S).done:
            self._check_silence(
                destination, time.monotonic() - max(started_s, destination.active_s)
            )
        return future.result()

    def _check_silence(self, destination: _Destination, silent_s: float) -> None:
        if silent_s >= _NOTE_AFTER_S and not destination.is_announced:
            destination.is_announced = True
            self._note(f"waiting for destination {destination.name} ...")
        has_alternative = any(
            other.has_answered and other.failure is None and not name.startswith(LOCAL_PREFIX)
            for name, other in self._destinations.items()
            if other is not destination
        )
        limit_s = GIVE_UP_AFTER_S if has_alternative else destination.timeout_s
        if silent_s >= limit_s:
            destination.failure = f"{destination.name}: no response within {limit_s:g} s"
        destination.check_not_given_up()


class _GuardedStorage:
    """A `BackupStorage` that passes each read through `call`, and everything else on unchanged."""

    def __init__(self, storage: BackupStorage, call: Callable[[Callable[[], Any]], Any]) -> None:
        self._storage = storage
        self._call = call

    def __getattr__(self, name: str) -> Any:
        return getattr(self._storage, name)

    def get(self, name: str, sink: BinaryIO, progress: ProgressCallback = no_progress) -> None:
        def report_progress(size_bytes: int) -> None:
            report_activity()
            progress(size_bytes)

        self._call(partial(self._storage.get, name, sink, report_progress))

    def read_start(self, name: str, size_bytes: int) -> bytes:
        return cast("bytes", self._call(partial(self._storage.read_start, name, size_bytes)))

    def head(self, name: str) -> ObjectHead:
        return cast("ObjectHead", self._call(partial(self._storage.head, name)))

    def list(self, after: str = "") -> Iterator[ListedObject]:
        return self._iterate(partial(self._storage.list, after))

    def list_versions(self, after: str = "") -> Iterator[ListedObject]:
        return self._iterate(partial(self._storage.list_versions, after))

    def _iterate(self, start: Callable[[], Iterator[ListedObject]]) -> Iterator[ListedObject]:
        listing = self._call(start)
        while batch := self._call(lambda: tuple(islice(listing, _LISTING_BATCH))):
            yield from batch
