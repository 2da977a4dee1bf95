"""A folder as a destination: on this machine, or where a disk or a share is mounted.

    FOLDER/NAME                 the object
    FOLDER/metadata/NAME.json   what was stored beside it
    FOLDER/changes/             the changes between two snapshots, in the same way

Plain files, so that a folder that was copied with any tool is a destination again. The folder
itself is never made: the one below a mount point is missing while nothing is mounted, and a copy
that landed on the system's disk instead would be no copy.

What was stored beside an object is no extended attribute: most tools that copy a folder lose those.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import BinaryIO, Final

from ...base.files import AtomicFile, faults, fsync_dir, give_to_owner, read_private, write_atomic
from ...errors import (
    Busy,
    FileFault,
    ObjectMissing,
    StorageDenied,
    StorageError,
    StorageUnavailable,
    UsageError,
)
from ...snapshot.strict_json import dump_json, load_json
from .base import FULL_HINT, Head, Listed, Progress, check_object_name, is_object_name, no_progress

METADATA_DIR: Final = "metadata"
_METADATA_BYTES: Final = 65_536
_CHUNK_BYTES: Final = 1 << 20
_DENIED: Final = frozenset({errno.EACCES, errno.EPERM, errno.EROFS})
_NO_FILE: Final = frozenset({errno.ENOENT, errno.ELOOP, errno.ENOTDIR})
_FULL: Final = frozenset({errno.ENOSPC, errno.EDQUOT})


class DirectoryStorage:
    """The objects in `folder` below the destination's own folder `path`, or in that; see
    base.Storage. The one below is made when it is needed."""

    def __init__(self, name: str, path: Path, folder: str = "") -> None:
        self.name = name
        self._root = path
        self._path = path / folder

    def put(
        self,
        name: str,
        source: Path,
        metadata: Mapping[str, str],
        progress: Progress = no_progress,
    ) -> None:
        """See base.Storage."""
        target = self._file(name)
        with faults(source), source.open("rb") as file, self._door():
            self._make()
            self._describe(name, metadata)  # first: no object is ever there without it
            with AtomicFile(target) as copy:
                give_to_owner(copy.partial, self._path)  # of the service, also when root puts it
                while chunk := file.read(_CHUNK_BYTES):
                    copy.write(chunk)
                    progress(len(chunk))

    def put_bytes(self, name: str, data: bytes) -> None:
        """See base.Storage."""
        target = self._file(name)
        with self._door():
            self._make()
            with AtomicFile(target) as copy:
                give_to_owner(copy.partial, self._path)
                copy.write(data)

    def get(self, name: str, sink: BinaryIO, progress: Progress = no_progress) -> None:
        """See base.Storage."""
        path = self._file(name)
        with self._door(), faults(path):
            file = path.open("rb")
        with file:
            while True:
                with self._door(), faults(path):
                    chunk = file.read(_CHUNK_BYTES)
                if not chunk:
                    return
                sink.write(chunk)
                progress(len(chunk))

    def read_start(self, name: str, size_bytes: int) -> bytes:
        """See base.Storage."""
        path = self._file(name)
        with self._door(), faults(path), path.open("rb") as file:
            return file.read(size_bytes)

    def head(self, name: str) -> Head:
        """See base.Storage."""
        path = self._file(name)
        with self._door(), faults(path):
            status = path.stat()
        return Head(status.st_size, status.st_mtime_ns // 1_000_000, self._metadata(name))

    def has_versions(self) -> bool | None:
        """See base.Storage."""
        return None  # a file system that keeps old states is not asked

    def sees_locks(self, name: str) -> bool | None:
        """See base.Storage."""
        return True  # there are none

    def list(self, after: str = "") -> Iterator[Listed]:
        """See base.Storage."""
        try:
            with self._door(), faults(self._path):
                # Path.iterdir would build an object for each of a week's segments.
                names = [name for name in os.listdir(self._path) if name > after]  # noqa: PTH208
        except ObjectMissing:
            return  # the folder below was not needed yet
        for path in (self._path / name for name in sorted(filter(is_object_name, names))):
            try:
                status = path.stat()
            except OSError as error:
                if error.errno in _NO_FILE:
                    continue  # It was deleted meanwhile, or is a broken symbolic link.
                raise self._unavailable(f"{path}: {error.strerror}") from error
            if path.is_file():
                yield Listed(path.name, status.st_size, status.st_mtime_ns // 1_000_000)

    def former(self, after: str = "") -> Iterator[Listed]:
        """See base.Storage."""
        return iter(())

    def delete(self, name: str) -> None:
        """See base.Storage."""
        path = self._file(name)
        with self._door(), faults(path):
            self._root.stat()  # fails while nothing is mounted there
            # Nobody waits for the disk: retention deletes thousands, and finds anew what is back
            # after a power cut.
            path.unlink(missing_ok=True)
            self._beside(name).unlink(missing_ok=True)

    def _make(self) -> None:
        """The folder below is there for good."""
        if self._path == self._root:
            return
        with faults(self._path):
            try:
                self._path.mkdir(mode=0o700)
            except FileExistsError:
                pass
            else:
                give_to_owner(self._path, self._root)
        fsync_dir(self._root)  # each time: who made it may have been killed before this

    def _file(self, name: str) -> Path:
        return self._path / check_object_name(name)

    def _beside(self, name: str) -> Path:
        return self._path / METADATA_DIR / f"{name}.json"

    def _describe(self, name: str, metadata: Mapping[str, str]) -> None:
        path = self._beside(name)
        is_first = not path.parent.exists()
        with faults(path.parent):
            path.parent.mkdir(mode=0o700, exist_ok=True)
        write_atomic(path, dump_json(metadata))
        give_to_owner(path.parent if is_first else path, self._path)

    def _metadata(self, name: str) -> dict[str, str]:
        """What was stored beside an object; nothing when that is gone or no longer readable, as
        if somebody had copied the object alone: its own manifest tells the same."""
        try:
            data = read_private(self._beside(name), max_bytes=_METADATA_BYTES, any_mode=True)
            return {key: str(value) for key, value in load_json(data).items()}
        except (FileFault, ValueError):
            return {}

    @contextmanager
    def _door(self) -> Iterator[None]:
        """Turns what the disk refuses into what a destination refuses."""
        try:
            yield
        except (FileFault, Busy, UsageError) as error:
            raise self._refusal(error) from error

    def _refusal(self, error: FileFault | Busy | UsageError) -> StorageError:
        code = error.__cause__.errno if isinstance(error.__cause__, OSError) else None
        if code == errno.ENOENT and self._root.is_dir():
            return ObjectMissing(f"{self.name}: {error}", hint="look at what is there")
        if code == errno.ENOENT:
            return self._unavailable(f"there is no folder {self._root}")
        if code in _FULL:
            text = f"{self.name}: the destination is full: {error}"
            return StorageUnavailable(text, hint=FULL_HINT)
        kind = StorageDenied if code in _DENIED else StorageUnavailable
        return kind(f"{self.name}: {error}", hint=error.hint)

    def _unavailable(self, what: str) -> StorageUnavailable:
        return StorageUnavailable(
            f"{self.name}: {what}", hint="mount the disk that it is on, or make the folder"
        )
