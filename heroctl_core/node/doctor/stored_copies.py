"""The doctor's check that each location still has the newest snapshot that was stored there."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from ...backup.destination_doctor import Finding, Level, finding_from_error
from ...backup.inventory.destination_contents import list_stored_archives
from ...backup.repair.access import check_snapshot_is_readable
from ...backup.storage.base import BackupStorage
from ...backup.storage.parallel import call_in_parallel
from ...backup.storage.write_only import advise_declaration
from ...errors import HeroctlError, ObjectMissing, PermissionMissing
from ...services.backup_records.backup_records import LOCAL_PREFIX, Archive, CopyState

_NEW_SNAPSHOT: Final = "store a new snapshot: heroctl backup run"


def diagnose_stored_copies(
    archives: Sequence[Archive], storages: Iterable[BackupStorage]
) -> list[Finding]:
    """Return a finding for each location whose newest snapshot cannot be read now."""
    calls = {
        storage.name: partial(_list_and_read, storage, newest)
        for storage in storages
        if (newest := _find_newest_stored(archives, storage.name))
    }
    results = call_in_parallel(calls).items()
    return [_build_finding(name, error) for name, error in results if error is not None]


def _find_newest_stored(archives: Sequence[Archive], location: str) -> Archive | None:
    # An operator may delete older files in a node's directory to free the disk.
    for archive in archives[:1] if location.startswith(LOCAL_PREFIX) else archives:
        copy = archive.copies.get(location)
        if copy is not None and copy.state in (CopyState.OK, CopyState.MISSING):
            return archive
    return None


def _list_and_read(storage: BackupStorage, archive: Archive) -> None:
    sizes = None
    with suppress(PermissionMissing):
        sizes = {name: each.size_bytes for name, each in list_stored_archives(storage).items()}
    check_snapshot_is_readable(storage, archive, sizes)


def _build_finding(location: str, error: HeroctlError) -> Finding:
    level = Level.WARN if location.startswith(LOCAL_PREFIX) else Level.FAIL
    finding = finding_from_error(location, error, level)
    action = f"find out what deleted or changed it, and {_NEW_SNAPSHOT}"
    if isinstance(error, PermissionMissing):
        action = f"{advise_declaration(error)}, and {_NEW_SNAPSHOT}"
    elif error.hint and not isinstance(error, ObjectMissing):
        action = error.hint
    return Finding(level, location, f"the newest snapshot cannot be read: {finding.text}", action)
