"""Outages of the directory destinations of embedded nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, Final

import pytest

from heroctl_core.backup.continuous import stored_writes
from heroctl_core.backup.storage.directory import DirectoryStorage
from heroctl_core.errors import StorageUnavailable

_SHORT_WAIT_S: Final = 0.3


@contextmanager
def intercept_directories(
    intercept: Callable[[DirectoryStorage, str], None], *operations: str
) -> Iterator[None]:
    """Call `intercept` with the storage and the object's name before each of these operations."""

    def wrap(operation: Callable[..., Any]) -> Callable[..., Any]:
        def call(storage: DirectoryStorage, name: str = "", *rest: Any, **options: Any) -> Any:
            intercept(storage, name)
            return operation(storage, name, *rest, **options)

        return call

    with pytest.MonkeyPatch.context() as patch:
        for name in operations:
            patch.setattr(DirectoryStorage, name, wrap(getattr(DirectoryStorage, name)))
        yield


@contextmanager
def refuse_uploads(*destinations: str, is_impatient: bool = False) -> Iterator[None]:
    """Fail all uploads to these destinations. With `is_impatient`, waiting writes give up early."""

    def refuse(storage: DirectoryStorage, _: str) -> None:
        if storage.name in destinations:
            raise StorageUnavailable(f"{storage.name}: connection refused")

    with intercept_directories(refuse, "put", "put_bytes"), pytest.MonkeyPatch.context() as patch:
        if is_impatient:
            patch.setattr(stored_writes, "WRITE_TIMEOUT_S", _SHORT_WAIT_S)
        yield
