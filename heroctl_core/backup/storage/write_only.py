"""Tell write-only credentials from those that do not work at all.

A denied read proves nothing. Some providers answer an expired token as they answer a missing
permission, and a directory of another user denies everything. Only an accepted upload between two
denied reads shows that a destination is write-only.

A destination that also denies the probe counts as failed, so automatic recovery, uploads and
retention wait for it. Whether a copy counts without being read back does not depend on this check,
but on `write_only` in the configuration.
"""

from __future__ import annotations

import secrets
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final, TypeVar

from ...base.recorded_phrases import DECLARATION_HINT
from ...errors import FileFault, PermissionMissing, StorageDenied, StorageError
from .base import BackupStorage

T = TypeVar("T")

WRITE_PROBE: Final = "heroctl-probe-write"


def advise_declaration(denial: PermissionMissing) -> str:
    """Return both remedies for a denied read at a destination that is not declared write-only."""
    return f"{denial.hint or 'allow reading'}; {DECLARATION_HINT}"


class WriteOnlyCheck:
    """The check behind one kind of read. Concurrent calls at worst upload an extra probe.

    A write-only key cannot delete a probe, so the result is kept until a read succeeds.
    """

    def __init__(self) -> None:
        self._write_only: set[str] = set()  # The names of the destinations.

    def read(self, storage: BackupStorage, read: Callable[[], T]) -> T | None:
        """Return the result of `read`, or None if `storage` is write-only.

        Raises:
            StorageError: The destination failed, or denies uploads too.
        """

        def attempt() -> T | PermissionMissing:
            try:
                return read()
            except PermissionMissing as denial:
                return denial

        result = self.read_partly(storage, attempt, lambda outcome: [outcome])
        return None if isinstance(result, PermissionMissing) else result

    def read_partly(
        self,
        storage: BackupStorage,
        read: Callable[[], T],
        list_errors: Callable[[T], Iterable[object]],
    ) -> T:
        """Return a result of `read` in which PermissionMissing means that `storage` is write-only.

        Raises:
            StorageError: The destination failed, or denies uploads too.
        """
        result = read()
        denial = _find_denial(list_errors(result))
        if denial is not None and storage.name not in self._write_only:
            _upload_probe(storage, denial)
            result = read()  # The credentials may have been repaired just before the upload.
            denial = _find_denial(list_errors(result))
        if denial is None:
            self._write_only.discard(storage.name)
        else:
            self._write_only.add(storage.name)
        return result


def _find_denial(errors: Iterable[object]) -> PermissionMissing | None:
    return next((error for error in errors if isinstance(error, PermissionMissing)), None)


def _upload_probe(storage: BackupStorage, denial: PermissionMissing) -> None:
    """Upload an empty object, under a new name only if the store may forbid overwrites."""
    with suppress(StorageDenied):
        storage.put_bytes(WRITE_PROBE, b"")
        return
    name = f"{WRITE_PROBE}-{secrets.token_hex(8)}"
    try:
        storage.put_bytes(name, b"")
    except StorageDenied as error:
        hint = denial.hint
        if not isinstance(denial.__cause__, FileFault):
            hint = "check whether the access key has expired, and allow it s3:PutObject"
        raise StorageDenied(f"{denial.message}; uploads are denied too", hint=hint) from error
    finally:
        # An unreadable directory takes the file, and only then fails to sync it.
        with suppress(StorageError):
            storage.delete(name)
