"""List and authenticate the stored objects that verification and self-repair examine."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from shutil import disk_usage
from typing import BinaryIO, Final, Protocol

from ...base.files.os_errors import wrap_os_errors
from ...base.files.temporary_files import temporary_directory
from ...base.mapped_buffer import read_off_heap
from ...crypto.keys import BackupKey
from ...errors import (
    ArchiveError,
    Damaged,
    FileFault,
    Interrupted,
    NoKey,
    UnsupportedVersion,
    WrongKey,
)
from ...snapshot.archive import hash_archive_file, open_archive, report_errors_as
from ...values.timeline_ids import shorten_id
from ..inventory.segment_decoding import decode_named_segment
from ..naming.names import (
    SegmentName,
    parse_archive_name,
    parse_segment_name,
    segment_listing_marker,
    strip_version,
)
from ..naming.object_metadata import matches_object_name
from ..storage.base import ListedObject, ProgressCallback, no_progress
from .rules import RepairFacts

# Names sort by their last revision, and the segments of two leaders can overlap. A listing of a
# range therefore ends only after this many later segments.
_LOOKAHEAD: Final = 100


class ObjectSource(Protocol):
    """The part of `BackupStorage` that the spool also provides."""

    def list(self, after: str = "") -> Iterator[ListedObject]:
        """Yield the objects whose names sort after `after`, in order."""

    def get(self, name: str, sink: BinaryIO, progress: ProgressCallback) -> None:
        """Download an object into `sink`. Raises StorageError."""


@dataclass(frozen=True, slots=True)
class Download:
    """A local copy of an object whose content matches its name.

    `is_authenticated` is false if this node cannot decrypt it. `time_ms` is the time of the last
    change in an authenticated segment.
    """

    path: Path
    is_authenticated: bool
    time_ms: int | None = None


@dataclass(frozen=True, slots=True)
class ObjectReader:
    """A reader that downloads objects into `spool_dir` and authenticates them. Thread-safe."""

    keys: Sequence[BackupKey]
    spool_dir: Path | None  # None stands for the system's temporary directory.
    is_closing: Callable[[], bool] = lambda: False

    @contextmanager
    def download(self, storage: ObjectSource, name: str) -> Iterator[Download | None]:
        """Yield a temporary copy of an object, or None if the object is provably damaged.

        Raises StorageError, FileFault and Interrupted, none of which is evidence of damage.
        """
        with self._fetch(storage, name, no_progress) as path:
            try:
                download = self._authenticate(strip_version(name), path)
            except (NoKey, WrongKey, UnsupportedVersion):
                download = Download(path, is_authenticated=False)
            except ArchiveError:
                download = None
            yield download

    def is_intact(self, storage: ObjectSource, name: str) -> bool:
        """Read an object and return whether it is intact. Raises the errors of `download`."""
        with self.download(storage, name) as download:
            return download is not None

    def verify(
        self, storage: ObjectSource, name: str, progress: ProgressCallback = no_progress
    ) -> None:
        """Authenticate an object. Raises ArchiveError, and the errors of `download`."""
        with self._fetch(storage, name, progress) as path, report_errors_as(name, path):
            self._authenticate(name, path)

    def abort_if_closing(self, _bytes: int = 0) -> None:
        """Raise Interrupted if the node is closing."""
        if self.is_closing():
            raise Interrupted("this node is closing")

    @contextmanager
    def _fetch(
        self, storage: ObjectSource, name: str, progress: ProgressCallback
    ) -> Iterator[Path]:
        """Yield a temporary copy of an object, leaving room for the Raft log."""
        self.abort_if_closing()
        with temporary_directory(self.spool_dir) as directory:
            path = directory / "object"
            with wrap_os_errors(path), path.open("wb") as file:
                room_bytes = disk_usage(path).free // 2

                def check_progress(size_bytes: int) -> None:
                    self.abort_if_closing()
                    progress(size_bytes)
                    if self.spool_dir and file.tell() > room_bytes:
                        raise FileFault(f"{self.spool_dir}: not enough free space to verify {name}")

                storage.get(name, file, check_progress)
            yield path

    def _authenticate(self, name: str, path: Path) -> Download:
        digest = hash_archive_file(path)
        parsed = parse_segment_name(name) or parse_archive_name(name)
        if parsed is None or not digest.startswith(parsed.sha256):
            raise Damaged(f"{name} differs from what was stored")
        if isinstance(parsed, SegmentName):
            with wrap_os_errors(path):
                data = read_off_heap(path)
            segment = decode_named_segment(name, data, digest, self.keys, as_summary=True)
            return Download(path, is_authenticated=True, time_ms=segment.real_ms)
        if not matches_object_name(name, path):
            raise Damaged(f"{name} does not contain the snapshot that its name describes")
        with open_archive(path, self.keys) as archive:
            archive.verify()
        return Download(path, is_authenticated=True)


@dataclass(frozen=True, slots=True)
class RangedObject:
    """A listed change segment, which holds the revisions above `after`, up to `revision`."""

    name: str
    size_bytes: int
    after: int
    revision: int


def list_segments(
    list_after: Callable[[str], Iterable[ListedObject]], facts: RepairFacts, after: int, until: int
) -> list[RangedObject]:
    """List the cluster's own segments that hold a revision above `after`, up to `until`."""
    segments = list[RangedObject]()
    later = 0
    for listed in list_after(segment_listing_marker(facts.owner.cluster_id, after)):
        parsed = parse_segment_name(strip_version(listed.name))
        if parsed is None:
            continue
        later += parsed.after >= until
        if parsed.cluster_id != shorten_id(facts.owner.cluster_id) or later > _LOOKAHEAD:
            break
        if parsed.after < until and (parsed.generation, parsed.restore_id) == facts.generation:
            segments.append(
                RangedObject(listed.name, listed.size_bytes, parsed.after, parsed.revision)
            )
    return segments
