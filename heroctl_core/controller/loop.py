"""The threads of a controller: one lists the keys, one follows each watch, the rest reconcile."""

from __future__ import annotations

import inspect
import logging
import threading
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, cast

from ..base.logged_errors import redact_exception
from ..base.quoting import quote
from ..base.threads.library_threads import create_library_thread
from ..base.threads.starts import start_or_refuse
from ..errors import HeroctlError, Overloaded, UsageError, WatchEnded
from ..values.rows import Change
from .context import ChangeStream, Context, ControllerBackend
from .queue import WorkQueue, compute_backoff_s

if TYPE_CHECKING:
    from ..locks.lock import Lock

_MAX_WORKERS: Final = 64
_MAX_RESYNC_S: Final = 86_400
_MAX_RECONNECT_S: Final = 2.0  # Changes go unnoticed while a watch is down, so it retries often.

log = logging.getLogger("heroctl.controller")


@dataclass(frozen=True, slots=True)
class ControllerSpec:
    """The validated arguments of `control`."""

    name: str
    reconcile: Callable[[str, Context], float | None]
    keys: Callable[[], Iterable[str]]
    watch: Mapping[str, Callable[[Change], Iterable[str]]]
    resync_s: float
    workers: int
    # For some prefixes, a test of the key and encoded row that skips changes before they are
    # decoded. Only a node's own watches apply it.
    row_filters: Mapping[str, Callable[[str, bytes], bool]]

    def __post_init__(self) -> None:
        if not isinstance(self.watch, Mapping) or not all(isinstance(p, str) for p in self.watch):
            raise UsageError(f"watch is {quote(self.watch)}, not a map of prefixes to functions")
        functions = {f"watch[{quote(prefix)}]": value for prefix, value in self.watch.items()}
        for label, value in {"reconcile": self.reconcile, "keys": self.keys, **functions}.items():
            if not callable(value) or inspect.iscoroutinefunction(value):
                raise UsageError(f"{label} is {quote(value)}, not a synchronous function")
        if type(self.resync_s) not in (int, float) or not 0 < self.resync_s <= _MAX_RESYNC_S:
            raise UsageError(
                f"resync_s is {quote(self.resync_s)}, not a number above 0 up to {_MAX_RESYNC_S}"
            )
        if type(self.workers) is not int or not 1 <= self.workers <= _MAX_WORKERS:
            raise UsageError(
                f"workers is {quote(self.workers)}, not an integer from 1 to {_MAX_WORKERS}"
            )


class ReconcileLoop:
    """One run of a controller: its whole life, or one term as the elected leader."""

    def __init__(self, backend: ControllerBackend, spec: ControllerSpec, lock: Lock | None) -> None:
        self._backend = backend
        self._spec = spec
        self._lock = lock
        self.queue = WorkQueue()
        self._failures: dict[str, int] = {}
        self._watches: dict[str, ChangeStream] = {}
        self._stopped = threading.Event()
        self._resync_requested = threading.Event()
        self._workers = [self._build_thread(self._work) for _ in range(spec.workers)]

    def start(self) -> None:
        """Start all threads, or stop the loop and raise Overloaded."""
        followers = [self._build_thread(self._follow, prefix) for prefix in self._spec.watch]
        try:
            for thread in (*self._workers, *followers, self._build_thread(self._resync)):
                start_or_refuse(thread)
        except Overloaded:
            self.stop()
            raise

    def stop(self) -> None:
        """Start no further call of `reconcile`. The calls in progress continue."""
        self._stopped.set()
        self._resync_requested.set()
        self.queue.close()
        for watch in list(self._watches.values()):
            watch.close()

    def list_workers(self) -> list[threading.Thread]:
        """Return the live workers. After `stop`, those that remain are inside `reconcile`."""
        return [worker for worker in self._workers if worker.is_alive()]

    def _build_thread(self, target: Callable[..., None], *args: str) -> threading.Thread:
        name = f"heroctl-controller-{self._spec.name}"
        return create_library_thread(target, args=args, name=name)

    def _work(self) -> None:
        while (key := self.queue.take()) is not None:
            if self._lock is not None and not self._lock.is_held:
                return
            failures = self._failures.pop(key, 0)
            try:
                after_s = self._spec.reconcile(key, Context(self._backend, self._lock, failures))
                _check_delay(after_s)
            except BaseException as error:  # noqa: BLE001 - user code, logged and retried
                self._failures[key] = failures + 1
                after_s = compute_backoff_s(failures + 1)
                self._log_failure(f"reconcile {key}", error, failures + 1)
            if after_s is not None:
                self.queue.add(key, after_s)
            self.queue.finish(key)

    def _resync(self) -> None:
        """Queue all keys now, periodically, and whenever a watch has been opened."""
        failures = 0
        while True:
            self._resync_requested.clear()
            if self._stopped.is_set():
                return
            wait_s = self._spec.resync_s
            try:
                self._enqueue_all(self._spec.keys())
                failures = 0
            except BaseException as error:  # noqa: BLE001 - user code, logged and retried
                failures += 1
                wait_s = min(wait_s, compute_backoff_s(failures))
                self._log_failure("list its keys", error, failures)
            self._resync_requested.wait(wait_s)

    def _follow(self, prefix: str) -> None:
        """Queue the keys of each change under `prefix`, and reopen the watch when it ends."""
        failures = 0
        while not self._stopped.is_set():
            try:
                watch = self._watches[prefix] = self._backend.watch(prefix)
                if row_filter := self._spec.row_filters.get(prefix):
                    cast("Any", watch)._row_filter = row_filter
                try:
                    # Listing after the watch is open covers every change that it did not see.
                    self._resync_requested.set()
                    for change in () if self._stopped.is_set() else watch:
                        self._enqueue_all(self._spec.watch[prefix](change))
                        failures = 0
                finally:
                    watch.close()
            except WatchEnded as error:
                failures = 0
                log.info(
                    "controller %s reopens its watch of %s: %s", self._spec.name, prefix, error
                )
            except BaseException as error:  # noqa: BLE001 - user code, logged and retried
                failures += 1
                self._log_failure(f"watch {prefix}", error, failures)
            self._stopped.wait(min(compute_backoff_s(failures), _MAX_RECONNECT_S))

    def _enqueue_all(self, keys: Iterable[str]) -> None:
        if isinstance(keys, str):
            raise UsageError(f"expected a list of keys, not the single key {quote(keys)}")
        for key in keys:
            self.queue.add(check_key(key))

    def _log_failure(self, action: str, error: BaseException, failures: int) -> None:
        """Log the 1st, 2nd, 4th, 8th... consecutive failure, so that an outage floods no log."""
        if not self._stopped.is_set() and failures.bit_count() == 1:
            logged = redact_exception(error)
            is_expected = isinstance(error, HeroctlError)  # Its message is already redacted.
            cause = error if is_expected or logged is error else type(error).__name__
            log.warning(
                "controller %s could not %s (attempt %d) and will retry: %s",
                *(self._spec.name, action, failures, cause),
                exc_info=None if is_expected else logged,
            )


def check_key(key: object) -> str:
    """Return `key`, or raise UsageError if it is not text."""
    if not isinstance(key, str):
        raise UsageError(f"a controller's key is {quote(key)}, not text")
    return key


def _check_delay(after_s: object) -> None:
    is_number = isinstance(after_s, int | float) and not isinstance(after_s, bool)
    if after_s is not None and not (is_number and after_s >= 0):  # type: ignore[operator]
        raise UsageError(f"reconcile returned {quote(after_s)}, not a number of seconds or None")
