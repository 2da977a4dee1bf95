"""Keep the data of committed log entries out of memory, and read it back from the segment files.

An applied entry is rarely needed again: mainly when a follower has fallen behind. And the entries
that a starting or lagging node has yet to apply can be much larger than its state. Their data is
replaced by a short reference to the bytes on disk. A reference starts with a byte that is not a
kind of entry, so a follower would reject one that was sent by mistake.

A reference is valid only in the process that made it. Its checksum is Python's `hash`, because
`zlib.crc32` releases the GIL, and a busy process takes milliseconds to give it back. For the same
reason, consecutive entries are read with one system call.
"""

from __future__ import annotations

import os
import struct
from collections import deque
from collections.abc import Callable, Iterator
from itertools import accumulate, groupby
from operator import itemgetter
from pathlib import Path
from typing import Final

from ... import limits
from ...base.files.file_limit import EXHAUSTED
from . import segments
from .entries import INDEX, Entry

MIN_UNLOADED_BYTES: Final = 256  # Unloading a smaller entry would save almost nothing.
READ_AHEAD_BYTES: Final = 256 * limits.KIB
_READ_AHEAD_ENTRIES: Final = 256
REFERENCE_KIND: Final = 0xFF
_REFERENCE_PREFIX: Final = bytes([REFERENCE_KIND])
_REFERENCE: Final = struct.Struct(">BQQIq")  # kind, segment number, offset, size, checksum


class ReadPostponed(OSError):
    """The process is out of file descriptors or memory, so the read may succeed later.

    This is not damage: a brief shortage in an embedding program must not stop the node.
    """


class EntryUnloader:
    """Tracks where the entries that are still in memory were written. Not thread-safe."""

    def __init__(self, entries: list[Entry]) -> None:
        """Create an unloader that modifies `entries`, the log's own list."""
        self._entries = entries
        self._unsynced: list[tuple[int, int]] = []  # (index, position among the frame's parts)
        self._synced: deque[tuple[int, int, int]] = deque()  # (index, segment number, offset)

    def record_append(self, index: int, data: bytes, part_position: int) -> None:
        """Record that an entry's data is the part at `part_position` of the next frame."""
        if len(data) >= MIN_UNLOADED_BYTES:
            self._unsynced.append((index, part_position))

    def record_sync(self, parts: list[bytes], segment_number: int, offset: int) -> None:
        """Record that the `parts` of a frame are durable in a segment, starting at `offset`."""
        if self._unsynced:
            ends = list(accumulate(map(len, parts)))
            for index, at in self._unsynced:  # The entry's head precedes its data.
                self._synced.append((index, segment_number, offset + ends[at - 1]))
            self._unsynced.clear()

    def load_from(self, directory: Path, first_index: int) -> None:
        """Load the entries from `first_index` onward of a log that was just opened."""
        start = first_index - self._entries[0][INDEX]
        stored = self._entries[start:]
        self._entries[start:] = load_entries(directory, stored)
        for data, index, _ in stored:
            if data[:1] == _REFERENCE_PREFIX:
                _, number, offset, _, _ = _REFERENCE.unpack(data)
                self._synced.append((index, number, offset))

    def forget_from(self, index: int) -> None:
        """Forget the locations of the entries from `index` onward, which were deleted."""
        for locations in (self._unsynced, self._synced):
            while locations and locations[-1][0] >= index:
                locations.pop()

    def unload_through(self, last_index: int) -> None:
        """Replace the data of the durable entries up to `last_index` with references."""
        while self._synced and self._synced[0][0] <= last_index:
            index, number, offset = self._synced.popleft()
            position = index - self._entries[0][INDEX]
            if position > 0:  # Otherwise the entry was compacted away.
                data, _, term = self._entries[position]
                self._entries[position] = (make_reference(data, number, offset), index, term)


def make_reference(data: bytes, segment_number: int, offset: int) -> bytes:
    """Return the reference to an entry's `data`, which is stored at `offset` in a segment."""
    return _REFERENCE.pack(REFERENCE_KIND, segment_number, offset, len(data), hash(data))


def has_unloaded_entry(entries: list[Entry]) -> bool:
    """Return whether the data of any of `entries` is only on disk."""
    return any(data[:1] == _REFERENCE_PREFIX for data, _, _ in entries)


def get_data_size(data: bytes) -> int:
    """Return the size in bytes of an entry's data, whether or not it is in memory."""
    if data[:1] != _REFERENCE_PREFIX:
        return len(data)
    _, _, _, size_bytes, _ = _REFERENCE.unpack(data)
    return int(size_bytes)


def select_read_batch(entries: list[Entry], start: int) -> list[Entry]:
    """Return the entries from position `start` to read together, which are at least one."""
    batch = entries[start : start + _READ_AHEAD_ENTRIES]
    size_bytes = 0
    for count, (data, _, _) in enumerate(batch, 1):
        size_bytes += get_data_size(data)
        if size_bytes >= READ_AHEAD_BYTES:
            return batch[:count]
    return batch


def iter_loaded_entries(
    entries: list[Entry], load: Callable[[list[Entry]], list[Entry]]
) -> Iterator[Entry]:
    """Yield consecutive `entries` with their data, passing only a few at a time to `load`."""
    start = 0
    while batch := select_read_batch(entries, start):
        yield from load(batch)
        start += len(batch)


def load_entries(directory: Path, entries: list[Entry]) -> list[Entry]:
    """Return consecutive `entries` with their data, reading it from `directory` if necessary.

    Raises:
        FileLost: A segment file is missing.
        ReadPostponed: The process cannot open a file at the moment.
        Damaged: The data on disk has changed, or the disk cannot read it.
    """
    references = [
        _REFERENCE.unpack(data) for data, _, _ in entries if data[:1] == _REFERENCE_PREFIX
    ]
    if not references:
        return entries
    loaded = _read_referenced_data(directory, references)
    return [
        (next(loaded) if data[:1] == _REFERENCE_PREFIX else data, index, term)
        for data, index, term in entries
    ]


def _read_referenced_data(directory: Path, references: list[tuple[int, ...]]) -> Iterator[bytes]:
    for number, group in groupby(references, itemgetter(1)):
        path = directory / segments.make_segment_name(number)
        locations = list(group)
        _, _, start, _, _ = locations[0]
        _, _, last_offset, last_size, _ = locations[-1]
        content = _read_range(path, start, last_offset + last_size - start)
        for _, _, offset, size, checksum in locations:
            data = content[offset - start : offset - start + size]
            if hash(data) != checksum:
                raise segments.make_damaged_error(path, offset, "an entry has changed on disk")
            yield data


def _read_range(path: Path, offset: int, size_bytes: int) -> bytes:
    try:
        fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            return os.pread(fd, size_bytes, offset)
        finally:
            os.close(fd)
    except FileNotFoundError as error:
        raise segments.describe_lost_file(path) from error
    except OSError as error:
        if error.errno in EXHAUSTED:
            raise ReadPostponed(error.errno, error.strerror, str(path)) from error
        raise segments.make_damaged_error(path, offset, error.strerror or str(error)) from error
