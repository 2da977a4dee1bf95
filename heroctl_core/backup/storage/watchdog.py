"""Give up on a destination that hangs, once for all the requests of one operation.

Only silence counts. Any response, even an error, and any transferred data show that a destination
is alive, so a long listing or transfer is never cut short.

`snapshot restore` gives up even its only destination after SILENCE_LIMIT_S. With `--dest`, it waits
for that destination's `timeout_s`.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, wait
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, BinaryIO, Final, TypeVar, cast

from ...base.formatting import shell_quote
from ...base.listing_progress import describe_listing, record_response, track_listing
from ...base.threads.pool import DaemonThreadPool
from ...errors import StorageUnavailable
from ...services.backup_records.backup_records import LOCAL_PREFIX
from .base import BackupStorage, ListedObject, ObjectHead, ProgressCallback, no_progress

T = TypeVar("T")

SILENCE_LIMIT_S: Final = 10.0
GIVE_UP_AFTER_S: Final = 7.0  # This applies once another destination has responded.
_NOTE_AFTER_S: Final = 2.0
_PROGRESS_EVERY_S: Final = 5.0
_POLL_S: Final = 0.2
_LISTING_BATCH: Final = 64
_RUNNING_REQUESTS_MAX: Final = 100

_DESTINATION: Final[ContextVar[_Destination | None]] = ContextVar("destination", default=None)
_pauses: Final[list[None]] = []  # It has an item for each active `pause_watchdogs`.


@contextmanager
def pause_watchdogs() -> Iterator[None]:
    """Count no silence during this block, in which all requests may wait for the operator."""
    _pauses.append(None)
    try:
        yield
    finally:
        _pauses.pop()


def report_activity(pause_s: float = 0.0) -> None:
    """Record that the destination of this thread's request has responded.

    `pause_s` is the delay before a retry, which is not the destination's silence. Raises
    StorageUnavailable if the destination was given up, which ends the request.
    """
    if (destination := _DESTINATION.get()) is not None:
        destination.check_not_given_up()
        destination.active_s = max(destination.active_s, time.monotonic() + pause_s)


def _report_progress(progress: ProgressCallback, size_bytes: int) -> None:
    report_activity()
    progress(size_bytes)


@dataclass(slots=True)
class _Destination:
    name: str
    timeout_s: float
    noted_s: float
    hint: str
    active_s: float = 0.0
    has_answered: bool = False
    is_announced: bool = False
    failure: str | None = None

    def check_not_given_up(self) -> None:
        if self.failure is not None:
            raise StorageUnavailable(self.failure, hint=self.hint)

    def run(self, request: Callable[[], T]) -> T:
        token = _DESTINATION.set(self)
        try:
            result = request()
            report_activity()
        finally:
            _DESTINATION.reset(token)
        self.has_answered = True
        record_response(self.name)
        return result


class Watchdog:
    """A watch over the destinations of one operation. Thread-safe.

    `note` is called once for each destination that keeps the operation waiting, and every few
    seconds with the progress of a long listing.

    A destination is given up after `SILENCE_LIMIT_S` of silence. An operation that cannot succeed
    without a destination sets `is_patient`, and then waits longer until another one has answered.
    """

    def __init__(
        self, note: Callable[[str], object] = lambda _: None, *, is_patient: bool = True
    ) -> None:
        self._note = note
        self._is_patient = is_patient
        self._suggests_dest = False
        self._destinations: dict[str, _Destination] = {}

    @classmethod
    def for_dest_option(cls, dest: str | None, note: Callable[[str], object]) -> Watchdog:
        """Return the watchdog of a command with --dest, which waits long only for a named one."""
        watchdog = cls(note, is_patient=dest not in (None, "all"))
        watchdog._suggests_dest = not watchdog._is_patient
        return watchdog

    def guard(self, storage: BackupStorage, timeout_s: float = 0.0) -> BackupStorage:
        """Return a view of `storage` whose requests raise StorageUnavailable instead of hanging.

        `timeout_s` is the silence that a patient watchdog tolerates.
        """
        destination = self._watch(storage.name, timeout_s)
        call = partial(self._call, destination)
        note = partial(self._note_progress, destination)
        return cast("BackupStorage", _GuardedStorage(storage, call, note))

    @classmethod
    def guard_each_request(cls, storage: BackupStorage, timeout_s: float = 0.0) -> BackupStorage:
        """Return a guarded view for a long-lived service, which tries again with each request.

        A request to a hanging mount keeps its thread, so the number of requests is limited.
        """
        running = set[int]()

        def run(request: Callable[[], T]) -> T:
            running.add(threading.get_ident())
            try:
                return request()
            finally:
                running.remove(threading.get_ident())

        def call(request: Callable[[], T]) -> T:
            if len(running) >= _RUNNING_REQUESTS_MAX:
                raise StorageUnavailable(
                    f"{storage.name}: no response to {_RUNNING_REQUESTS_MAX} earlier requests",
                    hint="check that it is reachable; if it is, restart this node",
                )
            watchdog = cls()
            return watchdog._call(watchdog._watch(storage.name, timeout_s), partial(run, request))

        return cast("BackupStorage", _GuardedStorage(storage, call, lambda _: None))

    def _watch(self, name: str, timeout_s: float) -> _Destination:
        hint = "check that it is reachable"
        if self._suggests_dest and timeout_s > SILENCE_LIMIT_S:
            hint += f"; if it is only slow, add --dest {shell_quote(name)} to wait {timeout_s:g} s"
        limit_s = max(timeout_s, SILENCE_LIMIT_S) if self._is_patient else SILENCE_LIMIT_S
        new = _Destination(name, limit_s, noted_s=time.monotonic(), hint=hint)
        return self._destinations.setdefault(name, new)

    def _note_progress(self, destination: _Destination, objects: int) -> None:
        if time.monotonic() - destination.noted_s >= _PROGRESS_EVERY_S:
            destination.noted_s = time.monotonic()
            self._note(describe_listing(destination.name, objects))

    def _call(self, destination: _Destination, request: Callable[[], T]) -> T:
        destination.check_not_given_up()
        started_s = time.monotonic()
        pool = DaemonThreadPool(1, "heroctl-read")
        future: Future[T] = pool.submit(destination.run, request)
        pool.shutdown(wait=False)
        while not wait([future], _POLL_S).done:
            if _pauses:
                started_s = time.monotonic()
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
            for name, other in list(self._destinations.items())
            if other is not destination
        )
        limit_s = GIVE_UP_AFTER_S if has_alternative else destination.timeout_s
        if silent_s >= limit_s:
            destination.failure = f"{destination.name}: no response within {limit_s:g} s"
        destination.check_not_given_up()


class _GuardedStorage:
    """A `BackupStorage` that passes each request through `call`."""

    def __init__(
        self,
        storage: BackupStorage,
        call: Callable[[Callable[[], Any]], Any],
        note_progress: Callable[[int], None],
    ) -> None:
        self._storage = storage
        self._call = call
        self._note_progress = note_progress

    def __getattr__(self, name: str) -> Any:
        return getattr(self._storage, name)

    def get(self, name: str, sink: BinaryIO, progress: ProgressCallback = no_progress) -> None:
        self._call(partial(self._storage.get, name, sink, partial(_report_progress, progress)))

    def put(
        self,
        name: str,
        source: Path,
        metadata: Mapping[str, str],
        progress: ProgressCallback = no_progress,
    ) -> None:
        report_progress = partial(_report_progress, progress)
        self._call(partial(self._storage.put, name, source, metadata, report_progress))

    def read_start(self, name: str, size_bytes: int) -> bytes:
        return cast("bytes", self._call(partial(self._storage.read_start, name, size_bytes)))

    def head(self, name: str) -> ObjectHead:
        return cast("ObjectHead", self._call(partial(self._storage.head, name)))

    def put_bytes(self, name: str, data: bytes | memoryview) -> None:
        self._call(partial(self._storage.put_bytes, name, data))

    def delete(self, name: str) -> None:
        self._call(partial(self._storage.delete, name))

    def has_versions(self) -> bool | None:
        try:
            return cast("bool | None", self._call(self._storage.has_versions))
        except StorageUnavailable:
            return None

    def can_read_locks(self, name: str) -> bool | None:
        return cast("bool | None", self._call(partial(self._storage.can_read_locks, name)))

    def list(self, after: str = "") -> Iterator[ListedObject]:
        return self._iterate(partial(self._storage.list, after))

    def list_versions(self, after: str = "") -> Iterator[ListedObject]:
        return self._iterate(partial(self._storage.list_versions, after))

    def _iterate(self, start: Callable[[], Iterator[ListedObject]]) -> Iterator[ListedObject]:
        listing = self._call(start)
        objects = 0
        with track_listing(self._storage.name) as update_count:
            while batch := self._call(lambda: tuple(islice(listing, _LISTING_BATCH))):
                objects += len(batch)
                if objects > _LISTING_BATCH:  # A short listing is not worth mentioning.
                    update_count(objects)
                    self._note_progress(objects)
                yield from batch
