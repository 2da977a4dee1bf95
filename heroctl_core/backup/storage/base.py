"""The interface that every backup destination implements."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import BinaryIO, Final, Protocol

from ...base.files.names import PARTIAL_SUFFIX
from ...errors import UsageError
from ...state.names import has_hidden_characters

NAME_BYTES: Final = 200
PARALLEL_READS: Final = 16  # The number of small objects that are read at the same time.
# Transfers run on short-lived threads, whose malloc arenas would keep larger buffers.
TRANSFER_CHUNK_BYTES: Final = 128 * 1024

# A callback that receives the number of newly transferred bytes. It may be called from other
# threads, but never concurrently. An exception from it aborts the transfer.
ProgressCallback = Callable[[int], None]


def no_progress(_bytes: int) -> None:
    """Ignore a progress update. This is the default progress callback."""


def is_object_name(name: str) -> bool:
    try:
        size_bytes = len(name.encode())
    except UnicodeEncodeError:  # The file name is not valid UTF-8.
        return False
    plain = "/" not in name and not has_hidden_characters(name) and name not in ("", ".", "..")
    return plain and size_bytes <= NAME_BYTES and not name.endswith(PARTIAL_SUFFIX)


def check_object_name(name: str) -> str:
    """Return `name` if it is a valid object name, or raise UsageError."""
    if not is_object_name(name):
        raise UsageError(
            f"{name!r} is not a valid object name",
            hint=f"a name must not contain '/', exceed {NAME_BYTES} bytes, "
            f"or end in {PARTIAL_SUFFIX}",
        )
    return name


@dataclass(frozen=True, slots=True)
class ListedObject:
    """An entry in a destination's listing. `name` excludes the destination's prefix."""

    name: str
    size_bytes: int
    modified_ms: int


@dataclass(frozen=True, slots=True)
class ObjectHead:
    """The size, modification time and metadata of a stored object.

    `locked_until_ms` is the end of its object lock, if these credentials can see one. `version` is
    its version id, if the destination keeps versions.
    """

    size_bytes: int
    modified_ms: int
    metadata: Mapping[str, str]
    locked_until_ms: int | None = None
    version: str | None = None


class BackupStorage(Protocol):
    """A backup destination. Implementations are thread-safe.

    `head`, `get` and `delete` take the name of an object, or that of a version from
    `list_versions`.

    Every call may raise StorageDenied (bad credentials or missing permissions), StorageUnavailable
    (no usable response after retries), or UsageError (a name that `is_object_name` rejects).
    """

    @property
    def name(self) -> str:
        """The name of the destination in the configuration."""

    def put(
        self,
        name: str,
        source: Path,
        metadata: Mapping[str, str],
        progress: ProgressCallback = no_progress,
    ) -> None:
        """Upload a file atomically, replacing any object with that name.

        `metadata` must be ASCII with lowercase keys, and at most 2 KB in total. Raises FileFault if
        `source` cannot be read.
        """

    def put_bytes(self, name: str, data: bytes | memoryview) -> None:
        """Upload a small object atomically, in one request whose digest the destination checks.

        The same bytes may be uploaded twice, for example after a lost response.
        """

    def get(self, name: str, sink: BinaryIO, progress: ProgressCallback = no_progress) -> None:
        """Download an object's bytes unchanged into `sink`. Raises ObjectMissing."""

    def read_start(self, name: str, size_bytes: int) -> bytes:
        """Return the first bytes of an object, or all of a shorter one. Raises ObjectMissing."""

    def head(self, name: str) -> ObjectHead:
        """Return an object's size, modification time and metadata. Raises ObjectMissing."""

    def has_versions(self) -> bool | None:
        """Return whether deleted or replaced objects are kept as versions, or None if unknown."""

    def can_read_locks(self, name: str) -> bool | None:
        """Return whether `head` can report the object lock of the versioned object `name`.

        Returns None if these credentials cannot even check whether the destination uses locks.
        """

    def list(self, after: str = "") -> Iterator[ListedObject]:
        """Yield the objects directly under the prefix whose names sort after `after`, in order.

        This includes objects that HeroCtl did not write, but not subdirectories or names that
        `is_object_name` rejects. A caller that stops early has fetched at most 1,000 extra entries.
        """

    def list_versions(self, after: str = "") -> Iterator[ListedObject]:
        """Yield the noncurrent versions of deleted or replaced objects that sort after `after`.

        Each name consists of the object's name, VERSION_SEPARATOR and the version id. Nothing is
        yielded if the destination keeps no versions.
        """

    def delete(self, name: str) -> None:
        """Delete an object. Deleting one that does not exist succeeds."""


def advise_creation(noun: str) -> str:
    """Return the advice for a missing directory or bucket, with the danger of following it."""
    return (
        f"create the {noun} only if it never had backups, because an empty node that finds none "
        "can start a new, empty cluster"
    )
