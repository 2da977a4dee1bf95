"""Test whether a stored snapshot can still be read, for the periodic check and for the doctor."""

from __future__ import annotations

from collections.abc import Mapping

from ...errors import ObjectMissing, PermissionMissing, StorageError
from ...services.backup_records.backup_records import Archive
from ..naming.names import is_same_snapshot
from ..storage.base import BackupStorage


def check_snapshot_is_readable(
    storage: BackupStorage, archive: Archive, listed: Mapping[str, int] | None
) -> None:
    """Read one byte of a snapshot, because even a listed object may be archived or denied.

    `listed` has the size of each listed snapshot. If the key may not list, it is None, and the read
    alone decides.

    Raises:
        StorageError: The snapshot is missing, has the wrong size, or cannot be read.
    """
    name = archive.name if listed is None else _find_listed_name(storage.name, archive, listed)
    try:
        if not storage.read_start(name, 1):
            raise StorageError(f"{storage.name}: {name} is empty")
    except PermissionMissing:
        if not archive.copies[storage.name].is_unread:  # A write-only key could never read it.
            raise


def _find_listed_name(location: str, archive: Archive, listed: Mapping[str, int]) -> str:
    """Return the name under which a snapshot is listed. A rewrap changes its name and size."""
    size_bytes = listed.get(archive.name)
    if size_bytes == archive.size_bytes:
        return archive.name
    if size_bytes is not None:
        text = f"{archive.name} has {size_bytes} bytes instead of {archive.size_bytes}"
        raise StorageError(f"{location}: {text}")
    for name in listed:
        if is_same_snapshot(name, archive.name):
            return name
    raise ObjectMissing(f"{location}: {archive.name} was stored there, but is missing")
