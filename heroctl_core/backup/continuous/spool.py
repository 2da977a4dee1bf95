"""The on-disk queue of change segments that some destination has not received yet.

A leader that restarts continues to upload from it.
"""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from hashlib import sha256
from itertools import accumulate
from pathlib import Path
from shutil import disk_usage
from typing import BinaryIO, Final

from ... import limits
from ...base.files.atomic import create_directory, write_atomic
from ...base.files.file_limit import EXHAUSTED
from ...base.files.os_errors import wrap_os_errors
from ...base.mapped_buffer import read_off_heap
from ...errors import FileFault
from ..naming.names import parse_segment_name
from ..storage.base import ListedObject, ProgressCallback
from ..storage.directory import DirectoryStorage
from .progress import SpooledSegment

log: Final = logging.getLogger("heroctl.backup")


class Spool:
    """A directory of pending change segments, limited to `limits.SPOOL_BYTES`. Thread-safe."""

    def __init__(self, directory: Path) -> None:
        """Load the segments that are already in `directory`. Raises FileFault."""
        self._directory = directory
        self._lock = threading.Lock()
        create_directory(directory)
        with wrap_os_errors(directory):
            files = {path: _parse_spool_file(path) for path in directory.iterdir()}
            for path, segment in files.items():
                if segment is None:  # The process was killed while writing this file.
                    path.unlink()
        complete = filter(None, files.values())
        in_order = sorted(complete, key=lambda segment: (segment.time_ms, segment.revision))
        self.segments = tuple(in_order)  # The newest segment is last.

    def add(self, segment: SpooledSegment, data: bytes | memoryview) -> None:
        """Store a segment durably, dropping the oldest ones to make room. Raises FileFault."""
        self._drop_oldest_segments_to_fit(segment.size_bytes)
        write_atomic(self._segment_path(segment), data)
        with self._lock:
            self.segments = (*self.segments, segment)

    def _drop_oldest_segments_to_fit(self, size_bytes: int) -> None:
        """Drop the oldest segments until `size_bytes` more fit.

        The spool also leaves at least as much disk space free as it uses, because the Raft log
        needs it.
        """
        with wrap_os_errors(self._directory):
            # An operator may have deleted it, or the whole backup directory, to free up space.
            self._directory.parent.mkdir(mode=0o700, exist_ok=True)
            self._directory.mkdir(mode=0o700, exist_ok=True)
            budget_bytes = min(limits.SPOOL_BYTES, disk_usage(self._directory).free) - size_bytes
        sizes = accumulate(spooled.size_bytes for spooled in reversed(self.segments))
        if excess := sum(size > budget_bytes for size in sizes):
            log.error("dropped %d change segments because the spool is full", excess)
            self.drop(set(self.segments[:excess]).__contains__)

    def drop(self, is_obsolete: Callable[[SpooledSegment], bool]) -> None:
        """Delete the spooled segments for which `is_obsolete` returns true."""
        with self._lock:
            obsolete = dict.fromkeys(filter(is_obsolete, self.segments))  # There may be 100,000.
            if obsolete:
                self.segments = tuple(
                    segment for segment in self.segments if segment not in obsolete
                )
        for segment in obsolete:
            with wrap_os_errors(self._directory):
                self._segment_path(segment).unlink(missing_ok=True)

    def read(self, segment: SpooledSegment) -> memoryview | None:
        """Return a segment's bytes. If its file is missing or damaged, drop it and return None."""
        parsed = parse_segment_name(segment.name)
        try:
            data = read_off_heap(self._segment_path(segment))
        except OSError as error:
            if segment not in self.segments:  # Another thread has just deleted it as obsolete.
                return None
            if error.errno in EXHAUSTED:  # The file is fine, so the upload tries again.
                raise FileFault(f"{self._segment_path(segment)}: {error.strerror}") from error
            log.warning("%s cannot be read: %s", self._segment_path(segment), error.strerror)
        else:
            if parsed is not None and sha256(data).hexdigest().startswith(parsed.sha256):
                return data
            log.error(
                "cannot upload the change segment: %s is damaged", self._segment_path(segment)
            )
        self.drop(lambda spooled: spooled is segment)
        return None

    def _segment_path(self, segment: SpooledSegment) -> Path:
        return self._directory / f"{segment.first_ms}-{segment.time_ms}-{segment.name}"


class SpoolReader:
    """A read-only view of a spool directory, with the object names of a destination."""

    def __init__(self, directory: Path) -> None:
        self._files = DirectoryStorage("spool", directory.parent, directory.name)
        self._file_names: dict[str, str] = {}

    def list(self, after: str = "") -> Iterator[ListedObject]:
        """Yield the spooled segments whose names sort after `after`, in order."""
        files = {file.name.split("-", 2)[-1]: file for file in self._files.list()}
        self._file_names = {name: file.name for name, file in files.items()}
        return (replace(files[name], name=name) for name in sorted(files) if name > after)

    def get(self, name: str, sink: BinaryIO, progress: ProgressCallback) -> None:
        """Copy a segment of the last listing into `sink`. Raises StorageError."""
        self._files.get(self._file_names[name], sink, progress)


def _parse_spool_file(path: Path) -> SpooledSegment | None:
    first, _, rest = path.name.partition("-")
    last, _, name = rest.partition("-")
    parsed = parse_segment_name(name)
    if parsed is None:
        return None
    return SpooledSegment(
        name, parsed.after, parsed.revision, int(first), int(last), path.stat().st_size
    )
