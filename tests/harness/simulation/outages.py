"""Destinations that cannot be listed, cannot be read or hang, without any real waiting."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from dataclasses import dataclass, field
from random import Random
from types import SimpleNamespace
from typing import Any, Final, cast
from unittest.mock import patch

from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.storage import watchdog
from heroctl_core.backup.storage.base import BackupStorage
from heroctl_core.errors import PermissionMissing, StorageDenied, StorageError, StorageUnavailable

from .invariants import Violation

_OPERATIONS: Final = ("put", "put_bytes", "get", "read_start", "head", "list", "list_versions")
_KINDS: Final = ("down", "hangs", "write-only", "changes unlisted", "objects", "objects")

# Receives the operation and its first argument, which is the object's name or a listing marker.
Interceptor = Callable[[str, str], None]


class HangingRequest(Violation):
    """A request that would never end. Only a watchdog can keep this from reaching the model."""


class _InterceptedStorage:
    def __init__(self, storage: BackupStorage, intercept: Interceptor) -> None:
        self._storage = storage
        self._intercept = intercept

    def __getattr__(self, operation: str) -> Any:
        member = getattr(self._storage, operation)
        if operation not in (*_OPERATIONS, "delete"):
            return member

        def call(name: str = "", *arguments: object, **options: object) -> object:
            self._intercept(operation, name)
            return member(name, *arguments, **options)

        return call


def intercept_requests(storage: BackupStorage, intercept: Interceptor) -> BackupStorage:
    """Return a view of `storage` that calls `intercept` before each request."""
    return cast("BackupStorage", _InterceptedStorage(storage, intercept))


@dataclass(slots=True)
class Outage:
    """What cannot be read for now. Nothing is damaged.

    Attributes:
        kinds: The problem of each destination that has one as a whole.
        objects: The error of each unreadable copy, by destination and object name.
        hung: The number of requests that hung at each destination.
    """

    kinds: dict[str, str] = field(default_factory=dict)
    objects: dict[tuple[str, str], type[StorageError]] = field(default_factory=dict)
    hung: Counter[str] = field(default_factory=Counter)

    def __str__(self) -> str:
        return f"{self.kinds} and {sorted(self.objects)} unreadable"

    def add_random_problem(
        self, random: Random, destinations: Sequence[str], names: Sequence[str]
    ) -> None:
        """Add a problem with one destination, or with one of the objects in `names`."""
        kind = random.choice(_KINDS)
        destination = random.choice(destinations)
        if kind != "objects":
            self.kinds[destination] = kind
            return
        # Cold storage and a key management service deny access. A 503 is temporary.
        error = random.choice((StorageDenied, StorageUnavailable))
        name = random.choice(names[-3:] if random.random() < 0.5 else names)
        for where in destinations if random.random() < 0.7 else [destination]:
            self.objects[where, name] = error

    def is_readable(self, destination: str, name: str) -> bool:
        """Return whether a copy can be found and read."""
        return destination not in self.kinds and (destination, name) not in self.objects

    def apply(self, location: Location) -> Location:
        """Return a view of `location` that suffers from this outage."""
        assert location.segments is not None
        return Location(self.wrap(location.snapshots), self.wrap(location.segments, "changes"))

    def wrap(self, storage: BackupStorage, prefix: str = "") -> BackupStorage:
        """Return a view of one storage, which holds change segments if `prefix` is "changes"."""

        def fail(operation: str, name: str) -> None:
            where = storage.name
            kind = self.kinds.get(storage.name)
            if kind == "hangs":
                self.hung[where] += 1
                raise HangingRequest(f"endless wait: {operation} at {where}")
            if kind == "down" or (kind == f"{prefix} unlisted" and operation.startswith("list")):
                raise StorageUnavailable(f"{where}: 503 Service Unavailable")
            if kind == "write-only" and not operation.startswith("put"):
                raise PermissionMissing(f"{where}: this key may only write")
            if operation in ("get", "read_start") and (error := self.objects.get((where, name))):
                raise error(f"{where}: cannot read {name}")

        return intercept_requests(storage, fail)


class _InlinePool:
    """Runs a request on the caller's thread. The future of one that hangs never completes."""

    def __init__(self, *_: object) -> None:
        pass

    def submit(self, function: Callable[..., object], *arguments: object) -> Future[object]:
        future: Future[object] = Future()
        try:
            future.set_result(function(*arguments))
        except HangingRequest:
            pass
        except Exception as error:  # noqa: BLE001 - the future passes it on
            future.set_exception(error)
        return future

    def shutdown(self, *, wait: bool) -> None:
        pass


@contextmanager
def simulate_waiting() -> Iterator[None]:
    """Give the watchdog a clock that advances only while it waits for a request that hangs."""
    now_s = 0.0

    def wait(futures: Sequence[Future[object]], _timeout_s: float) -> SimpleNamespace:
        nonlocal now_s
        done = [future for future in futures if future.done()]
        now_s += 0 if done else 1
        return SimpleNamespace(done=done)

    clock = SimpleNamespace(monotonic=lambda: now_s)
    with patch.multiple(watchdog, DaemonThreadPool=_InlinePool, wait=wait, time=clock):
        yield
