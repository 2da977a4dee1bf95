"""Authenticate a stored object before it counts as evidence of missing writes.

Anyone who can write to a destination can choose a name, so a name alone must not stop backups.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from enum import Enum, auto
from typing import BinaryIO, TypeVar, cast

from ... import limits
from ...base.files.temporary_files import temporary_directory
from ...base.mapped_buffer import MappedBuffer
from ...crypto.keys import BackupKey
from ...errors import (
    ArchiveError,
    Damaged,
    FileFault,
    NoKey,
    ObjectMissing,
    StorageError,
    StorageUnavailable,
    UnsupportedVersion,
    WrongKey,
)
from ...snapshot.archive import open_archive, outline
from ...snapshot.change_segment import ChangeSegment
from ..storage.base import BackupStorage
from ..storage.sources import fetch
from .segment_decoding import decode_summary_once

T = TypeVar("T")


class Unproven(Enum):
    """The reason why an object was not authenticated."""

    JUNK = auto()  # It is not the backup that its name describes, or it is gone.
    UNREADABLE = auto()  # This node cannot read or decrypt it, so only its name is known.


def try_reading(read: Callable[[], T]) -> T | Unproven:
    """Return the result of `read`, or what its failure means. Raises StorageUnavailable."""
    try:
        return read()
    except StorageUnavailable:
        raise
    except (NoKey, WrongKey, UnsupportedVersion):
        return Unproven.UNREADABLE
    except (ArchiveError, ObjectMissing):
        return Unproven.JUNK
    except (StorageError, FileFault):
        return Unproven.UNREADABLE


def authenticate_snapshot(
    storage: BackupStorage, name: str, keys: Sequence[BackupKey]
) -> Unproven | None:
    """Download a snapshot, and return None if it is authentic. Raises StorageUnavailable."""

    def read() -> None:
        with temporary_directory() as directory:
            path = directory / "snapshot"
            fetch(storage, name, storage.head(name), path)
            if not outline(path).key_ids:
                raise Damaged(f"{name} is not encrypted, so no backup run has stored it")
            open_archive(path, keys).close()

    return try_reading(read)


def authenticate_segment(
    storage: BackupStorage, name: str, keys: Sequence[BackupKey]
) -> ChangeSegment | Unproven:
    """Download a change segment, and return its summary if it is authentic.

    Raises StorageUnavailable.
    """
    sink = MappedBuffer()

    def limit_size(_bytes: int) -> None:
        if sink.size_bytes > 2 * limits.CHANGE_SEGMENT_BYTES:
            raise Damaged(f"{name} is too large for a change segment")

    def read() -> ChangeSegment:
        storage.get(name, cast("BinaryIO", sink), limit_size)
        return decode_summary_once(name, sink.get_view(), keys)

    return try_reading(read)
