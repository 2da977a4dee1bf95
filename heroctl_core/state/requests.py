"""The request table, which remembers recent outcomes so that a retry is not applied twice.

It is bounded by limits.REQUEST_IDS and REQUEST_AGE_MS, and must be able to reject any request that
it has evicted. `horizon_ms` is the newest evicted timestamp, and a request stamped at or before it
has expired (Raft thesis, section 6.3). An id stamped ahead of the state's time stays until its own
timestamp is old. If it is evicted to make room, it moves the horizon no further than the state's
time, so that one proposer's wrong clock cannot expire the requests of all others.

A Raft snapshot copies the table between two writes, and touching every id would block the engine
for ten milliseconds. The outcomes are therefore kept in copy-on-write shards, like the rows of a
table, and their order in chunks of which only the last one changes.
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
_ENTRIES_PER_PAUSE: Final = 500
_SHARDS: Final = 64
_CHUNK_ENTRIES: Final = 1024
_EVICTIONS_PER_WRITE: Final = (
    64  # After an idle period, evicting everything at once would take 50 ms.
)

# An applied outcome is stored as its revision, because the garbage collector ignores integers.
StoredOutcome = int | Rejected
# Request ids and their timestamps. A full chunk uses tuples, which the garbage collector scans only
# once. It scans lists every time, which took ten milliseconds for 100,000 ids.
Chunk = tuple[Sequence[bytes], Sequence[int]]


class RequestTable:
    """A bounded map from request ids to outcomes. Not thread-safe."""

    __slots__ = (
        *(
            "_chunks",
            "_count",
            "_evicted_count",
            "_ids",
            "_oldest_ms",
            "_shards",
            "_shared",
            "_stamps",
        ),
        "horizon_ms",
    )

    def __init__(self) -> None:
        self._shards: list[dict[bytes, StoredOutcome]] = [{} for _ in range(_SHARDS)]
        self._shared = bytearray(_SHARDS)  # 1 if a copy of the table shares the shard
        self._ids: list[bytes] = []
        self._stamps: list[int] = []
        self._chunks: deque[Chunk] = deque([(self._ids, self._stamps)])  # oldest first
        self._evicted_count = 0  # the number of entries already evicted from the first chunk
        self._count = 0
        self._oldest_ms = 0  # the timestamp of the oldest entry
        self.horizon_ms = -1

    def __len__(self) -> int:
        return self._count

    def get_outcome(self, request_id: bytes) -> Outcome | None:
        """Return the remembered outcome of a request, or None."""
        stored = self._shards[request_id[-1] % _SHARDS].get(request_id)
        return Applied(stored) if type(stored) is int else stored  # type: ignore[return-value]

    def is_expired(self, request_ms: int, now_ms: int) -> bool:
        """Check whether a request is so old that its outcome may have been evicted."""
        return request_ms <= self.horizon_ms or request_ms < now_ms - limits.REQUEST_AGE_MS

    def record(self, request_id: bytes, request_ms: int, now_ms: int, outcome: Outcome) -> None:
        """Store an outcome, and evict entries that are too old or exceed the size limit."""
        stored = outcome.revision if type(outcome) is Applied else outcome
        self._insert_outcome(request_id, request_ms, stored)  # type: ignore[arg-type]
        oldest = now_ms - limits.REQUEST_AGE_MS
        for _ in range(_EVICTIONS_PER_WRITE):
            if self._count <= limits.REQUEST_IDS and (self._oldest_ms >= oldest or not self._count):
                break
            self.horizon_ms = max(self.horizon_ms, min(self._oldest_ms, now_ms))
            self._evict_oldest_outcome()

    def _insert_outcome(
        self, request_id: bytes, stamp_ms: int, stored_outcome: StoredOutcome
    ) -> None:
        # `_get_writable_shard` is partly inlined to save a call in each write.
        shard_index = request_id[-1] % _SHARDS
        shard = (
            self._get_writable_shard(request_id)
            if self._shared[shard_index]
            else self._shards[shard_index]
        )
        shard[request_id] = stored_outcome
        self._ids.append(request_id)
        self._stamps.append(stamp_ms)
        if len(self._ids) == _CHUNK_ENTRIES:
            self._chunks[-1] = tuple(self._ids), tuple(self._stamps)
            self._ids, self._stamps = [], []
            self._chunks.append((self._ids, self._stamps))
        if not self._count:
            self._oldest_ms = stamp_ms
        self._count += 1

    def _evict_oldest_outcome(self) -> None:
        request_id = self._chunks[0][0][self._evicted_count]
        del self._get_writable_shard(request_id)[request_id]
        self._count -= 1
        self._evicted_count += 1
        if self._evicted_count == _CHUNK_ENTRIES:
            self._chunks.popleft()
            self._evicted_count = 0
        if self._count:
            self._oldest_ms = self._chunks[0][1][self._evicted_count]

    def _get_writable_shard(self, request_id: bytes) -> dict[bytes, StoredOutcome]:
        """Return the shard of a request id, copying it first if it is shared."""
        shard_index = request_id[-1] % _SHARDS
        if self._shared[shard_index]:
            self._shards[shard_index] = self._shards[shard_index].copy()
            self._shared[shard_index] = 0
        return self._shards[shard_index]

    def copy(self) -> RequestTable:
        """Return a copy that another thread can read to write a Raft snapshot."""
        other = RequestTable()
        other._shards = self._shards.copy()
        self._shared = bytearray(b"\x01" * _SHARDS)
        other._shared = self._shared.copy()
        other._ids, other._stamps = self._ids.copy(), self._stamps.copy()
        other._chunks = self._chunks.copy()
        other._chunks[-1] = other._ids, other._stamps
        other._evicted_count, other._count, other._oldest_ms = (
            self._evicted_count,
            self._count,
            self._oldest_ms,
        )
        other.horizon_ms = self.horizon_ms
        return other

    def to_bytes(self, pause: Callable[[], None] = lambda: None) -> bytes:
        """Serialize the table, oldest entry first, calling `pause` between short steps."""
        fragments = [*pack_list(2, [self.horizon_ms])]
        for count, fragment in enumerate(pack_list(len(self), self._iter_outcome_entries())):
            fragments.append(fragment)
            if count % _ENTRIES_PER_PAUSE == 0:
                pause()
        return b"".join(fragments)

    @classmethod
    def from_bytes(cls, data: bytes) -> RequestTable:
        """Deserialize the output of `to_bytes`, or raise ValueError."""
        table = cls()
        try:
            table.horizon_ms, entries = unpack(data, max_bytes=_DUMP_BYTES_MAX)
            for request_id, stamp_ms, revision, *refusal in entries:
                stored = Rejected(refusal[0], refusal[1], revision) if refusal else revision
                table._insert_outcome(request_id, stamp_ms, stored)
        except (TypeError, IndexError) as error:
            raise ValueError(f"cannot decode the table of request outcomes: {error}") from error
        return table

    def _iter_outcome_entries(self) -> Iterator[list[Any]]:
        skipped = self._evicted_count
        for ids, stamps in self._chunks:
            for request_id, stamp_ms in islice(zip(ids, stamps, strict=True), skipped, None):
                stored = self._shards[request_id[-1] % _SHARDS][request_id]
                if isinstance(stored, int):
                    yield [request_id, stamp_ms, stored]
                else:
                    yield [request_id, stamp_ms, stored.revision, stored.reason, stored.message]
            skipped = 0
