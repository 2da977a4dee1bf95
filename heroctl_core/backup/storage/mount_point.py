"""Keep automatic writes out of the empty mount point of a disk that is not mounted.

They would end up on the system disk, and count as copies at the destination. An empty directory may
also be a new disk, which only an operator can know, so `heroctl backup run` still fills it.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

from ...base.recorded_phrases import EMPTY_DIRECTORY
from ...errors import StorageUnavailable
from ...services.backup_records.backup_records import CopyState
from ...services.backup_records.backup_store import Backups
from ..naming.names import parse_archive_name
from .base import BackupStorage
from .directory import DirectoryStorage, is_bare_directory

MOUNT_HINT: Final = "mount its disk; if the disk was replaced or emptied, run: heroctl backup run"
_STORED: Final = (CopyState.OK, CopyState.UNVERIFIED, CopyState.MISSING)


def protect_mount_point(backups: Backups, storage: BackupStorage | None) -> None:
    """Make `storage` call `check_mounted` before each write, if it is a directory."""
    if isinstance(storage, DirectoryStorage):
        storage.check_before_write = partial(check_mounted, backups, storage.name)


def check_mounted(backups: Backups, name: str, path: Path) -> None:
    """Raise StorageUnavailable if the destination `name` seems to be an empty mount point.

    Raises:
        NotApplied: The directory is empty, and the cluster's records cannot be read.
    """
    if not is_bare_directory(path) or any(parse_archive_name(f.name) for f in path.glob("*")):
        return
    backups._reader.wait_for_barrier("linearizable")  # A starting node has no records yet.
    archives = [archive for archive in backups.archives() if name in archive.copies]
    copies = [archive.copies[name] for archive in archives]
    # The refusal itself is evidence too, because the records of the stored snapshots expire.
    if not any(copy.state in _STORED or EMPTY_DIRECTORY in (copy.error or "") for copy in copies):
        return
    # Only the first attempt counts, because the disk may have been unmounted before a retry.
    is_new = copies[0].state is CopyState.PENDING and copies[0].error is None
    runs = (run for run in backups.runs() if run.name == archives[0].run)
    # Only `backup run` counts. The record of `snapshot save --upload` names no keys.
    if is_new and any(run._is_by_operator and run.key_ids for run in runs):
        return
    raise StorageUnavailable(f"{name}: {EMPTY_DIRECTORY}", hint=MOUNT_HINT)._with_fault("unmounted")
