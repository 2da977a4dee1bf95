"""The recent history of row changes, in log order, for watchers.

One thread appends and any thread may read: data that a reader holds is replaced, never modified.
Events are plain tuples of text and bytes, and a full chunk is a tuple of events, so they put no
load on the garbage collector. Older chunks are compressed, because successive versions of a row are
nearly identical and watchers rarely read them. Their rows also lose the earlier versions that they
contain, which are most of a row's size and are never shown to watchers.
"""

from __future__ import annotations

import zlib
from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

from .. import limits
from ..base.codec import pack, pack_frame, unpack
from ..base.kinds import KINDS

# (revision, kind, key, row, is_deleted). The row is the one written by the command that created
# `revision`, or the one that it deleted.
Event = tuple[int, str, str, bytes, bool]

# These tables produce no events: archives do not contain backup records, and thousands of metric
# samples arrive every minute.
TABLES_WITHOUT_EVENTS: Final = frozenset({"backups", "metrics"})
TABLES_NOT_JOURNALED: Final = TABLES_WITHOUT_EVENTS | {
    "locks"
}  # Watchers see locks, but backups do not contain them.
_CHUNK_EVENTS: Final = 1000
_CHUNK_BYTES: Final = 256 * limits.KIB  # Compressing this much takes about two milliseconds.
_OPEN_END: Final = 2**63  # The last revision of the chunk that is still being filled.
_UNCOMPRESSED_CHUNKS: Final = 3  # Watchers that keep up read only the newest chunks.
_SAMPLE_BYTES: Final = 4 * limits.KIB
_MIN_RATIO: Final = 3  # zlib is several times slower on data that shrinks less.
_VERSIONED_TABLES: Final = frozenset(kind.table for kind in KINDS.values() if kind.is_versioned)
HISTORY: Final = "history"  # The field of a versioned row that holds its earlier versions.
_ENCODED_HISTORY: Final = pack(HISTORY)


class _Chunk:
    """Consecutive events, which are held as objects, compressed, or both."""

    def __init__(self, events: Sequence[Event], last_revision: int, size_bytes: int) -> None:
        self.events: Sequence[Event] | None = events
        self.compressed = b""
        self.count = len(events)
        self.last_revision = last_revision
        self.size_bytes = size_bytes

    def read(self) -> Sequence[Event]:
        """Return the events. They stay decoded, so that watchers resuming together share them."""
        events = self.events
        if events is None:
            data = zlib.decompress(self.compressed)
            decoded: Sequence[Event] = unpack(data, use_list=False)
            self.events = events = decoded
        return events

    def compress(self) -> None:
        """Drop earlier row versions and compress the events, unless that would delay writes."""
        if self.size_bytes > 2 * _CHUNK_BYTES or self.count > 2 * _CHUNK_EVENTS:
            return
        self.events = tuple([_drop_earlier_versions(event) for event in self.read()])
        data = pack_frame(self.events)
        sample = data[:_SAMPLE_BYTES]
        expected_bytes = len(zlib.compress(sample, 1)) * len(data) // len(sample)
        if expected_bytes * _MIN_RATIO <= max(len(data), self.size_bytes):
            self.compressed = zlib.compress(data, 1)  # Set this first for concurrent readers.
            self.events = None


class WatchHistory:
    """The events after revision `floor`, bounded by limits.WATCH_EVENTS and WATCH_BYTES.

    The events of one revision are kept together, so a reader sees all of them or none.
    """

    __slots__ = ("_chunks", "_count", "_current_bytes", "_current_events", "_full_bytes", "floor")

    def __init__(self, floor: int = 0) -> None:
        """Create an empty history that starts after revision `floor`."""
        self.floor = floor
        self._current_events: list[Event] = []
        self._chunks: list[_Chunk] = [_Chunk(self._current_events, _OPEN_END, 0)]
        self._count = 0
        self._current_bytes = 0
        self._full_bytes = 0  # the uncompressed size of all full chunks

    def __len__(self) -> int:
        return self._count

    @property
    def last_revision(self) -> int:
        """The revision of the newest event, or `floor`. Only the appending thread may read it."""
        return self._current_events[-1][0] if self._current_events else self.floor

    def extend(self, events: list[Event]) -> None:
        """Append the events of the next revision."""
        size = self._current_bytes
        is_large = size >= _CHUNK_BYTES or size >= limits.WATCH_BYTES // 16
        if is_large or len(self._current_events) >= _CHUNK_EVENTS:
            self._start_next_chunk()
            self._drop_oldest_chunks()
            self._shrink_older_chunks()
        self._current_events += events
        self._count += len(events)
        for _, _, key, row, _ in events:
            self._current_bytes += len(key) + len(row)

    def read_after(self, revision: int, limit: int) -> list[Event]:
        """Return the oldest events after `revision`, about `limit` of them.

        The events of one revision are never split, so the result may exceed `limit`. The history
        has already discarded all events up to revision `self.floor`. Compare `revision` with
        `self.floor` after this call to detect a gap, because another thread may discard events
        during the call.
        """
        chunks = self._chunks
        first = bisect_right(chunks, revision, key=_get_last_revision_in_chunk)
        events: list[Event] = []
        for stored in chunks[first:]:
            chunk = stored.read()
            start = bisect_right(chunk, revision, key=_get_event_revision) if not events else 0
            stop = min(len(chunk), start + limit - len(events))
            if start < stop < len(chunk):
                stop = bisect_right(chunk, chunk[stop - 1][0], key=_get_event_revision)
            events += chunk[start:stop]
            if len(events) >= limit:
                break
        return events

    def _start_next_chunk(self) -> None:
        events = self._current_events
        full = _Chunk(tuple(events), events[-1][0], self._current_bytes)
        self._full_bytes += self._current_bytes
        self._current_events = []
        self._current_bytes = 0
        # Build a new list, because a reader may be using the old one.
        self._chunks = [*self._chunks[:-1], full, _Chunk(self._current_events, _OPEN_END, 0)]

    def _drop_oldest_chunks(self) -> None:
        while len(self._chunks) > 2 and (
            self._count > limits.WATCH_EVENTS or self._full_bytes > limits.WATCH_BYTES
        ):
            oldest = self._chunks[0]
            # Raise the floor first, so that a reader who misses the chunk detects the loss.
            self.floor = oldest.last_revision
            self._chunks = self._chunks[1:]
            self._count -= oldest.count
            self._full_bytes -= oldest.size_bytes

    def _shrink_older_chunks(self) -> None:
        """Compress the next chunk, and release one that a reader has decoded."""
        older = self._chunks[:-_UNCOMPRESSED_CHUNKS]
        if older and not older[-1].compressed:
            older[-1].compress()
        for chunk in older:
            if chunk.compressed and chunk.events is not None:
                chunk.events = None
                break


def drop_history(row: bytes) -> bytes:
    """Return a versioned row without its earlier versions."""
    if len(row) < limits.KIB and _ENCODED_HISTORY not in row:  # Decoding is faster for a long row.
        return row
    fields = unpack(row)
    return row if fields.pop(HISTORY, None) is None else pack(fields)


def _drop_earlier_versions(event: Event) -> Event:
    revision, table, key, row, is_deleted = event
    if table not in _VERSIONED_TABLES or _ENCODED_HISTORY not in row:
        return event
    return revision, table, key, drop_history(row), is_deleted


def _get_event_revision(event: Event) -> int:
    return event[0]


def _get_last_revision_in_chunk(chunk: _Chunk) -> int:
    return chunk.last_revision
