"""An in-memory backup destination with failure injection."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import BinaryIO

from heroctl_core.backup.storage.base import (
    ListedObject,
    ObjectHead,
    ProgressCallback,
    check_object_name,
    no_progress,
)
from heroctl_core.base.clock import Clock, SystemClock
from heroctl_core.base.files.os_errors import wrap_os_errors
from heroctl_core.errors import ObjectMissing, StorageError


class MemoryStorage:
    """An in-memory BackupStorage.

    `failures` maps an operation (put, get, head, list or delete) to the error that it raises.
    """

    def __init__(self, name: str = "memory", clock: Clock | None = None) -> None:
        self.name = name
        self.failures: dict[str, StorageError] = {}
        self._clock = clock or SystemClock()
        self._objects: dict[str, tuple[bytes, ObjectHead]] = {}

    def put(
        self,
        name: str,
        source: Path,
        metadata: Mapping[str, str],
        progress: ProgressCallback = no_progress,
    ) -> None:
        check_object_name(name)
        self._raise_injected_failure("put")
        with wrap_os_errors(source):
            data = source.read_bytes()
        progress(len(data))
        self._objects[name] = data, ObjectHead(len(data), self._clock.time_ms(), dict(metadata))

    def put_bytes(self, name: str, data: bytes | memoryview) -> None:
        check_object_name(name)
        self._raise_injected_failure("put")
        self._objects[name] = bytes(data), ObjectHead(len(data), self._clock.time_ms(), {})

    def get(self, name: str, sink: BinaryIO, progress: ProgressCallback = no_progress) -> None:
        data, _ = self._get_object("get", name)
        sink.write(data)
        progress(len(data))

    def read_start(self, name: str, size_bytes: int) -> bytes:
        return self._get_object("get", name)[0][:size_bytes]

    def head(self, name: str) -> ObjectHead:
        return self._get_object("head", name)[1]

    def has_versions(self) -> bool | None:
        return False

    def can_read_locks(self, name: str) -> bool | None:
        check_object_name(name)
        return True

    def list(self, after: str = "") -> Iterator[ListedObject]:
        self._raise_injected_failure("list")
        for name, (_, head) in sorted(self._objects.items()):
            if name > after:
                yield ListedObject(name, head.size_bytes, head.modified_ms)

    def list_versions(self, after: str = "") -> Iterator[ListedObject]:
        self._raise_injected_failure("list_versions")
        return iter(())

    def delete(self, name: str) -> None:
        check_object_name(name)
        self._raise_injected_failure("delete")
        self._objects.pop(name, None)

    def damage(self, name: str, data: bytes) -> None:
        """Replace the content of an object and keep its metadata."""
        _, head = self._objects[name]
        self._objects[name] = data, ObjectHead(len(data), head.modified_ms, head.metadata)

    def _get_object(self, operation: str, name: str) -> tuple[bytes, ObjectHead]:
        check_object_name(name)
        self._raise_injected_failure(operation)
        if name not in self._objects:
            raise ObjectMissing(f"{self.name}: there is no {name}")
        return self._objects[name]

    def _raise_injected_failure(self, operation: str) -> None:
        if operation in self.failures:
            raise self.failures[operation]
