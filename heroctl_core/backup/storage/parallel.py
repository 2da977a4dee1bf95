"""Send requests to several destinations, or several requests to one, at the same time."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import wait
from functools import partial
from typing import Final, TypeVar

from ...base.threads.cancellation import raise_if_cancelled
from ...base.threads.pool import DaemonThreadPool
from ...errors import HeroctlError, StorageError
from .base import PARALLEL_READS, BackupStorage

K = TypeVar("K")
T = TypeVar("T")

_POLL_S: Final = 0.2


def call_in_parallel(calls: Mapping[K, Callable[[], T]]) -> dict[K, T | HeroctlError]:
    """Run the calls in parallel, and return the result or the error of each.

    There is no deadline, because the work grows with the number of backups. The calls must use
    storages that a `Watchdog` guards, so that a silent destination ends in an error. A caller that
    is cancelled stops waiting, and the calls that have started finish in the background.
    """

    def run(key: K) -> T | HeroctlError:
        try:
            return calls[key]()
        except HeroctlError as error:
            return error
        except OSError as error:  # For example, a download has filled the local disk.
            return HeroctlError(f"{key}: {error}")

    pool = DaemonThreadPool(PARALLEL_READS, "heroctl-storage")
    try:
        futures = {key: pool.submit(run, key) for key in calls}
        while wait(futures.values(), _POLL_S).not_done:
            raise_if_cancelled()
        return {key: future.result() for key, future in futures.items()}
    finally:
        # An interrupt must not wait for a destination.
        pool.shutdown(wait=False, cancel_futures=True)


def list_in_parallel(
    storages: Sequence[BackupStorage], list_storage: Callable[[BackupStorage], Iterable[T]]
) -> tuple[dict[BackupStorage, list[T]], dict[str, StorageError]]:
    """Return the entries of each storage in the given order, and the errors by destination.

    A listing that fails partway keeps the entries that it has produced.
    """
    listings: dict[BackupStorage, list[T]] = {storage: [] for storage in storages}

    def collect_entries(storage: BackupStorage) -> None:
        listings[storage].extend(list_storage(storage))

    calls = {storage: partial(collect_entries, storage) for storage in storages}
    errors = {}
    for storage, error in call_in_parallel(calls).items():
        if isinstance(error, StorageError):
            errors[storage.name] = error
        elif error is not None:
            raise error
    return listings, errors
