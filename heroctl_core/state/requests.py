"""The outcomes of the newest requests by id, so that a repeated one is not applied twice.

Bounded by limits.REQUEST_IDS and REQUEST_AGE_MS. What the table dropped it must be able to
refuse: `horizon_ms` is the newest stamp that was dropped, and a request stamped at or before it is
expired (Raft thesis 6.3). An id that was stamped ahead of the state's time stays until its own
stamp is old; when too many others crowd it out, it moves the horizon no further than that time, so
that one proposer's wrong clock cannot expire the requests of all others.

A dump copies the table between two writes. So the outcomes are in shards, copied when they change
as those of a table of rows are, and the order is in chunks, of which only the last one changes: a
copy that touched every id would hold the engine for ten milliseconds.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from itertools import islice
from typing import Any, Final

from .. import limits
from ..base.codec import pack_list, unpack
from .outcome import Applied, Outcome, Rejected

_DUMP_BYTES_MAX: Final = 64 * limits.MIB
_ENTRIES_AT_ONCE: Final = 500
_SHARDS: Final = 64
_CHUNK: Final = 1024
_DROPPED_AT_ONCE: Final = 64  # after a quiet time all would take 50 ms

# An applied outcome is kept as its revision: numbers do not burden Python's collector.
Kept = int | Rejected
# Ids and their stamps. Those of a full chunk are tuples, which the collector looks through once;
# through lists it goes each time, and a hundred thousand ids took it ten milliseconds.
Chunk = tuple[Sequence[bytes], Sequence[int]]


class Requests:
    """Request id → outcome. One thread."""

    __slots__ = (
        *("_chunks", "_count", "_gone", "_ids", "_oldest_ms", "_shards", "_shared", "_stamps"),
        "horizon_ms",
    )

    def __init__(self) -> None:
        self._shards: list[dict[bytes, Kept]] = [{} for _ in range(_SHARDS)]
        self._shared = bytearray(_SHARDS)  # 1: a copy holds this dict
        self._ids: list[bytes] = []
        self._stamps: list[int] = []
        self._chunks: deque[Chunk] = deque([(self._ids, self._stamps)])  # oldest first
        self._gone = 0  # so many of the first chunk were dropped
        self._count = 0
        self._oldest_ms = 0  # the stamp of the oldest
        self.horizon_ms = -1

    def __len__(self) -> int:
        return self._count

    def outcome(self, request_id: bytes) -> Outcome | None:
        """The first outcome of this id, or None."""
        kept = self._shards[request_id[-1] % _SHARDS].get(request_id)
        return Applied(kept) if type(kept) is int else kept  # type: ignore[return-value]

    def is_expired(self, request_ms: int, now_ms: int) -> bool:
        """True when an id with this stamp may have been here and been dropped."""
        return request_ms <= self.horizon_ms or request_ms < now_ms - limits.REQUEST_AGE_MS

    def record(self, request_id: bytes, request_ms: int, now_ms: int, outcome: Outcome) -> None:
        """Keeps an outcome and drops what is too old or too much."""
        kept = outcome.revision if type(outcome) is Applied else outcome
        self._keep(request_id, request_ms, kept)  # type: ignore[arg-type]
        oldest = now_ms - limits.REQUEST_AGE_MS
        for _ in range(_DROPPED_AT_ONCE):
            if self._count <= limits.REQUEST_IDS and (self._oldest_ms >= oldest or not self._count):
                break
            self.horizon_ms = max(self.horizon_ms, min(self._oldest_ms, now_ms))
            self._drop_oldest()

    def _keep(self, request_id: bytes, stamp_ms: int, kept: Kept) -> None:
        number = request_id[-1] % _SHARDS  # _writable, without its call in each write
        shard = self._writable(request_id) if self._shared[number] else self._shards[number]
        shard[request_id] = kept
        self._ids.append(request_id)
        self._stamps.append(stamp_ms)
        if len(self._ids) == _CHUNK:
            self._chunks[-1] = tuple(self._ids), tuple(self._stamps)
            self._ids, self._stamps = [], []
            self._chunks.append((self._ids, self._stamps))
        if not self._count:
            self._oldest_ms = stamp_ms
        self._count += 1

    def _drop_oldest(self) -> None:
        request_id = self._chunks[0][0][self._gone]
        del self._writable(request_id)[request_id]
        self._count -= 1
        self._gone += 1
        if self._gone == _CHUNK:
            self._chunks.popleft()
            self._gone = 0
        if self._count:
            self._oldest_ms = self._chunks[0][1][self._gone]

    def _writable(self, request_id: bytes) -> dict[bytes, Kept]:
        """The shard of an id, copied first when a copy of the table holds it."""
        number = request_id[-1] % _SHARDS
        if self._shared[number]:
            self._shards[number] = self._shards[number].copy()
            self._shared[number] = 0
        return self._shards[number]

    def copy(self) -> Requests:
        """The same table to be read elsewhere, for a dump."""
        other = Requests()
        other._shards = self._shards.copy()
        self._shared = bytearray(b"\x01" * _SHARDS)
        other._shared = self._shared.copy()
        other._ids, other._stamps = self._ids.copy(), self._stamps.copy()
        other._chunks = self._chunks.copy()
        other._chunks[-1] = other._ids, other._stamps
        other._gone, other._count, other._oldest_ms = self._gone, self._count, self._oldest_ms
        other.horizon_ms = self.horizon_ms
        return other

    def to_bytes(self, pause: Callable[[], None] = lambda: None) -> bytes:
        """The table for a dump, oldest first; `pause` is called between short steps."""
        pieces = [*pack_list(2, [self.horizon_ms])]
        for count, piece in enumerate(pack_list(len(self), self._entries())):
            pieces.append(piece)
            if count % _ENTRIES_AT_ONCE == 0:
                pause()
        return b"".join(pieces)

    @classmethod
    def from_bytes(cls, data: bytes) -> Requests:
        """The table in a dump; ValueError for anything else."""
        table = cls()
        try:
            table.horizon_ms, entries = unpack(data, max_bytes=_DUMP_BYTES_MAX)
            for request_id, stamp_ms, revision, *refusal in entries:
                kept = Rejected(refusal[0], refusal[1], revision) if refusal else revision
                table._keep(request_id, stamp_ms, kept)
        except (TypeError, IndexError) as error:
            raise ValueError(f"not a request table: {error}") from error
        return table

    def _entries(self) -> Iterator[list[Any]]:
        gone = self._gone
        for ids, stamps in self._chunks:
            for request_id, stamp_ms in islice(zip(ids, stamps, strict=True), gone, None):
                kept = self._shards[request_id[-1] % _SHARDS][request_id]
                if isinstance(kept, int):
                    yield [request_id, stamp_ms, kept]
                else:
                    yield [request_id, stamp_ms, kept.revision, kept.reason, kept.message]
            gone = 0
