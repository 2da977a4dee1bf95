"""List several destinations at the same time."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from ...base.thread_pool import DaemonThreadPool
from ...errors import StorageError
from .base import BackupStorage

T = TypeVar("T")


def list_in_parallel(
    storages: Sequence[BackupStorage], list_storage: Callable[[BackupStorage], Iterable[T]]
) -> tuple[dict[BackupStorage, list[T]], dict[str, StorageError]]:
    """Return the entries of each storage in the given order, and the errors by destination.

    A listing that fails partway keeps the entries that it has produced.
    """
    listings: dict[BackupStorage, list[T]] = {storage: [] for storage in storages}

    def collect_entries(storage: BackupStorage) -> StorageError | None:
        try:
            listings[storage].extend(list_storage(storage))
        except StorageError as error:
            return error
        return None

    pool = DaemonThreadPool(len(storages), "heroctl-list")
    results = pool.map(collect_entries, storages)
    pool.shutdown(wait=False)  # An interrupt must not wait for a destination.
    errors = zip(storages, results, strict=True)
    return listings, {storage.name: error for storage, error in errors if error is not None}
