"""The request table, which remembers recent outcomes so that a retry is not applied twice.

It is bounded by limits.REQUEST_IDS and REQUEST_AGE_MS, and must be able to reject any request that
it has evicted. `horizon_ms` is the newest evicted timestamp, and a request stamped at or before it
has expired (Raft thesis, section 6.3). An id stamped ahead of the state's time stays until its own
timestamp is old. If it is evicted to make room, it moves the horizon no further than the state's
time. One proposer's wrong clock thus expires only the requests that are in flight at that moment.

An id and its revision take 24 bytes in one of many short, immutable byte strings, instead of 200
bytes as objects in a dict. Each of these buckets is oldest first, so the order of all requests
needs only their bucket numbers. It is kept in chunks, which are encoded while they are neither the
oldest nor the newest. A Raft snapshot can therefore copy the table between two writes without
touching every id, and the garbage collector has almost nothing to scan.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from itertools import islice
from typing import Any, Final

from .. import limits
from ..base.codec import crc32, pack, pack_list, unpack
from .envelope import are_different_writes
from .outcome import Applied, Outcome, Rejected, StoredResult

_DUMP_BYTES_MAX: Final = 64 * limits.MIB
_ENTRIES_PER_PART: Final = 500
_BUCKETS: Final = 768
_ID_BYTES: Final = 16
_REVISION_BYTES: Final = 8
_RECORD_BYTES: Final = _ID_BYTES + _REVISION_BYTES
_CHUNK_ENTRIES: Final = 1024
_EVICTIONS_PER_WRITE: Final = 64  # After an idle period, evicting everything would take 50 ms.
REUSED_ID: Final = (
    "this request id (Idempotency-Key) was already used for a different write, so nothing was "
    "changed; use a new one for each write"
)

StoredOutcome = int | Rejected  # An applied outcome is stored as its revision.
# The bucket number of an applied request, or the id of a rejected one.
Location = int | bytes


class RequestTable:
    """A bounded map from request ids to outcomes. Not thread-safe."""

    __slots__ = (
        *("_buckets", "_count", "_evicted_count", "_locations", "_oldest_locations", "_oldest_ms"),
        *("_oldest_stamps", "_packed_chunks", "_rejections", "_stamps", "horizon_ms"),
        *("_evicted_results", "_results", "_results_bytes", "call_times_ms", "_fingerprints"),
    )

    def __init__(self) -> None:
        self._buckets: list[bytes] = [b""] * _BUCKETS
        self._rejections: dict[bytes, Rejected] = {}
        self._oldest_locations: list[Location] = []  # the chunk that is being evicted
        self._oldest_stamps: list[int] = []
        self._packed_chunks: deque[bytes] = deque()  # the chunks in between, oldest first
        self._locations: list[Location] = []  # the chunk that is being filled
        self._stamps: list[int] = []
        self._evicted_count = 0  # the number of entries already evicted from the oldest chunk
        self._count = 0
        self._oldest_ms = 0  # the timestamp of the oldest entry
        self.horizon_ms = -1
        self._results: dict[bytes, bytes] = {}  # of extension calls by request id, oldest first
        self._results_bytes = 0
        self._evicted_results: set[bytes] = set()  # the requests whose result made room
        self._fingerprints: dict[bytes, str] = {}  # of the writes whose callers chose their ids
        self.call_times_ms: dict[str, int] = {}  # the newest time that each extension has used

    def __len__(self) -> int:
        return self._count

    def get_outcome(self, request_id: bytes, fingerprint: str = "") -> Outcome | None:
        """Return the remembered outcome of a request, a conflict for another write, or None."""
        revision = self._find_revision(request_id)
        outcome: Outcome | None
        if revision is None:
            outcome = self._rejections.get(request_id)
        else:
            outcome = Applied(revision, self._get_result(request_id))
        if (
            fingerprint
            and outcome is not None
            and are_different_writes(fingerprint, self._fingerprints.get(request_id, ""))
        ):
            return Rejected("conflict", REUSED_ID, outcome.revision)
        return outcome

    def _get_result(self, request_id: bytes) -> StoredResult:
        return False if request_id in self._evicted_results else self._results.get(request_id)

    def store_result(self, request_id: bytes, result: StoredResult) -> None:
        """Store the result of a call before its outcome, and evict results beyond the limit."""
        if result is False:
            self._evicted_results.add(request_id)
        elif result is not None:
            self._results[request_id] = result
            self._results_bytes += len(result)
        while self._results_bytes > limits.RESULTS_BYTES:
            oldest = next(iter(self._results))
            self._results_bytes -= len(self._results.pop(oldest))
            self._evicted_results.add(oldest)

    def _find_revision(self, request_id: bytes) -> int | None:
        """Return the revision of an applied request, or None."""
        if len(request_id) != _ID_BYTES:
            return None
        bucket = self._buckets[crc32(request_id) % _BUCKETS]
        start = bucket.find(request_id)
        while start > 0 and start % _RECORD_BYTES:  # The match is not at the start of a record.
            start = bucket.find(request_id, start + 1)
        if start < 0:
            return None
        return int.from_bytes(bucket[start + _ID_BYTES : start + _RECORD_BYTES])

    def is_expired(self, request_ms: int, now_ms: int) -> bool:
        """Check whether a request is so old that its outcome may have been evicted."""
        return request_ms <= self.horizon_ms or request_ms < now_ms - limits.REQUEST_AGE_MS

    def record(
        self,
        request_id: bytes,
        request_ms: int,
        now_ms: int,
        outcome: Outcome,
        fingerprint: str = "",
    ) -> None:
        """Store an outcome, and evict entries that are too old or exceed the size limit."""
        if fingerprint:
            self._fingerprints[request_id] = fingerprint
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
        if isinstance(stored_outcome, int):
            number = crc32(request_id) % _BUCKETS
            self._buckets[number] += request_id + stored_outcome.to_bytes(_REVISION_BYTES)
            self._locations.append(number)
        else:
            self._rejections[request_id] = stored_outcome
            self._locations.append(request_id)
        self._stamps.append(stamp_ms)
        if len(self._locations) == _CHUNK_ENTRIES:
            self._packed_chunks.append(pack([self._locations, self._stamps]))
            self._locations = []
            self._stamps = []
        if not self._count:
            self._oldest_ms = stamp_ms
        self._count += 1

    def _evict_oldest_outcome(self) -> None:
        self._advance_oldest_chunk()
        location = self._oldest_locations[self._evicted_count]
        if isinstance(location, int):
            if self._results or self._evicted_results or self._fingerprints:
                request_id = self._buckets[location][:_ID_BYTES]
                self._results_bytes -= len(self._results.pop(request_id, b""))
                self._evicted_results.discard(request_id)
                self._fingerprints.pop(request_id, None)
            self._buckets[location] = self._buckets[location][_RECORD_BYTES:]
        else:
            self._rejections.pop(location, None)
            self._fingerprints.pop(location, None)
        self._count -= 1
        self._evicted_count += 1
        if self._count:
            self._advance_oldest_chunk()
            self._oldest_ms = self._oldest_stamps[self._evicted_count]

    def _advance_oldest_chunk(self) -> None:
        """Move on to the next chunk if every entry of the oldest one has been evicted."""
        if self._evicted_count < len(self._oldest_locations):
            return
        self._evicted_count = 0
        if self._packed_chunks:
            self._oldest_locations, self._oldest_stamps = unpack(self._packed_chunks.popleft())
        else:
            self._oldest_locations = self._locations
            self._oldest_stamps = self._stamps
            self._locations = []
            self._stamps = []

    def copy(self) -> RequestTable:
        """Return a copy that another thread can read to write a Raft snapshot."""
        other = RequestTable()
        other._buckets = self._buckets.copy()
        other._rejections = self._rejections.copy()
        other._oldest_locations = self._oldest_locations
        other._oldest_stamps = self._oldest_stamps
        other._packed_chunks = self._packed_chunks.copy()
        other._locations = self._locations.copy()
        other._stamps = self._stamps.copy()
        other._evicted_count = self._evicted_count
        other._count = self._count
        other._oldest_ms = self._oldest_ms
        other.horizon_ms = self.horizon_ms
        other._results = self._results.copy()
        other._results_bytes = self._results_bytes
        other._evicted_results = self._evicted_results.copy()
        other._fingerprints = self._fingerprints.copy()
        other.call_times_ms = self.call_times_ms.copy()
        return other

    def to_bytes(self) -> bytes:
        """Serialize the table, oldest entry first."""
        return b"".join(self.iter_serialized_parts())

    def iter_serialized_parts(self) -> Iterator[bytes]:
        """Yield the result of `to_bytes` in parts, each of which takes little time and memory."""
        head = [self.horizon_ms, self.call_times_ms, self._fingerprints]
        while len(head) > 1 and not head[-1]:  # A release cannot read the parts of a newer schema.
            head.pop()
        yield from pack_list(len(head) + 1, head)
        fragments = pack_list(len(self), self._iter_outcome_entries())
        while part := b"".join(islice(fragments, _ENTRIES_PER_PART)):
            yield part

    @classmethod
    def from_bytes(cls, data: bytes) -> RequestTable:
        """Deserialize the output of `to_bytes`, or raise ValueError."""
        table = cls()
        try:
            table.horizon_ms, *maps, entries = unpack(data, max_bytes=_DUMP_BYTES_MAX)
            table.call_times_ms = dict(*maps[:1])
            table._fingerprints = dict(*maps[1:])
            for request_id, stamp_ms, revision, *refusal in entries:
                if type(request_id) is not bytes or len(request_id) != _ID_BYTES:
                    raise TypeError(f"a request id must have {_ID_BYTES} bytes")
                if len(refusal) == 1:  # This is the result of an applied call instead.
                    table.store_result(request_id, refusal.pop())
                if not refusal and type(revision) is not int:
                    raise TypeError("a revision must be an integer")
                stored = Rejected(refusal[0], refusal[1], revision) if refusal else revision
                table._insert_outcome(request_id, stamp_ms, stored)
        except (TypeError, IndexError, OverflowError) as error:
            raise ValueError(f"cannot decode the table of request outcomes: {error}") from error
        return table

    def _iter_outcome_entries(self) -> Iterator[list[Any]]:
        offsets = [0] * _BUCKETS
        for location, stamp_ms in self._iter_locations_and_stamps():
            if isinstance(location, int):
                start = offsets[location]
                offsets[location] = end = start + _RECORD_BYTES
                record = self._buckets[location][start:end]
                entry = [record[:_ID_BYTES], stamp_ms, int.from_bytes(record[_ID_BYTES:])]
                result = self._get_result(record[:_ID_BYTES])
                yield entry if result is None else [*entry, result]
            else:
                rejected = self._rejections[location]
                yield [location, stamp_ms, rejected.revision, rejected.reason, rejected.message]

    def _iter_locations_and_stamps(self) -> Iterator[tuple[Location, int]]:
        oldest = zip(self._oldest_locations, self._oldest_stamps, strict=True)
        yield from islice(oldest, self._evicted_count, None)
        for chunk in self._packed_chunks:
            locations, stamps = unpack(chunk)
            yield from zip(locations, stamps, strict=True)
        yield from zip(self._locations, self._stamps, strict=True)
