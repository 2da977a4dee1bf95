"""The recent history of row changes, in log order, for watchers.

One thread appends and any thread may read: data that a reader holds is replaced, never modified.
Events are plain tuples of text and bytes, and a full chunk is a tuple of events, so they put no
load on the garbage collector.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

from .. import limits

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


class WatchHistory:
    """The events after revision `floor`, bounded by limits.WATCH_EVENTS and WATCH_BYTES.

    The events of one revision are kept together, so a reader sees all of them or none.
    """

    __slots__ = ("_chunk_bytes", "_chunks", "_count", "_current_chunk", "floor")

    def __init__(self, floor: int = 0) -> None:
        """Create an empty history that starts after revision `floor`."""
        self.floor = floor
        self._current_chunk: list[Event] = []
        self._chunks: list[Sequence[Event]] = [self._current_chunk]
        self._count = 0
        self._chunk_bytes = [0]  # the size of each chunk

    def __len__(self) -> int:
        return self._count

    def extend(self, events: list[Event]) -> None:
        """Append the events of the next revision."""
        is_large = self._chunk_bytes[-1] >= limits.WATCH_BYTES // 16
        if is_large or len(self._current_chunk) >= _CHUNK_EVENTS:
            full, self._current_chunk = tuple(self._current_chunk), []
            # Build a new list, because a reader may be using the old one.
            self._chunks = [*self._chunks[:-1], full, self._current_chunk]
            self._chunk_bytes.append(0)
            self._drop_oldest_chunks()
        self._current_chunk += events
        self._count += len(events)
        for _, _, key, row, _ in events:
            self._chunk_bytes[-1] += len(key) + len(row)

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
        for chunk in chunks[first:]:
            start = bisect_right(chunk, revision, key=_get_event_revision) if not events else 0
            stop = min(len(chunk), start + limit - len(events))
            if start < stop < len(chunk):
                stop = bisect_right(chunk, chunk[stop - 1][0], key=_get_event_revision)
            events += chunk[start:stop]
            if len(events) >= limit:
                break
        return events

    def _drop_oldest_chunks(self) -> None:
        """Drop the oldest chunks until the history is within its limits."""
        while len(self._chunks) > 2 and (
            self._count > limits.WATCH_EVENTS or sum(self._chunk_bytes) > limits.WATCH_BYTES
        ):
            oldest = self._chunks[0]
            # Raise the floor first, so that a reader who misses the chunk detects the loss.
            self.floor = oldest[-1][0]
            self._chunks = self._chunks[1:]
            self._count -= len(oldest)
            del self._chunk_bytes[0]


def _get_event_revision(event: Event) -> int:
    return event[0]


def _get_last_revision_in_chunk(chunk: Sequence[Event]) -> int:
    return chunk[-1][0] if chunk else 2**63
