"""The free space that a node keeps on the disk of its own backups."""

from __future__ import annotations

from pathlib import Path
from shutil import disk_usage
from typing import Final

from ...base.files.disk_usage import is_nearly_full
from ...base.files.os_errors import wrap_os_errors
from ...limits import MIB

_STATE_COPIES: Final = 3  # A snapshot is written twice, and Raft needs room for its own.
_MARGIN_BYTES: Final = 64 * MIB  # The log grows meanwhile.


def is_short_of_space(directory: Path, state_bytes: int) -> bool:
    """Check whether a disk has too little free space for backups, Raft and restore tests.

    On a large disk, the alert about a nearly full one comes first, so this keeps clear of that too.
    """
    with wrap_os_errors(directory):
        disk = disk_usage(directory)
    spare_bytes = disk.free - _STATE_COPIES * state_bytes
    return spare_bytes < _MARGIN_BYTES or is_nearly_full(spare_bytes, disk.total)


def is_deletion_justified(directory: Path, state_bytes: int, deletable_bytes: int) -> bool:
    """Check whether the node has no room for its own work, or a deletion would end a shortage.

    If other programs have nearly filled a large disk, giving up the snapshots gains nothing.
    """
    with wrap_os_errors(directory):
        disk = disk_usage(directory)
    spare_bytes = disk.free - _STATE_COPIES * state_bytes
    if spare_bytes < _MARGIN_BYTES:
        return True
    # The alert ends with enough free bytes, and enough spare bytes keep it from returning.
    return any(
        is_nearly_full(size, disk.total) and not is_nearly_full(size + deletable_bytes, disk.total)
        for size in (disk.free, spare_bytes)
    )
