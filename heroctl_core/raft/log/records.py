"""Encode and decode the log's frames and the records inside them.

    frame  = magic 4 | payload length u32 | number u64 | previous frame's CRC u32 | head CRC u32
             | payload: consecutive records | frame CRC u32
    record = kind u8 | length u32 | body

All integers are big-endian. The head CRC is seeded with the log's salt, so user data in an entry
cannot look like a frame. The frame CRC continues the head CRC over the payload. Entries are on the
hot path and are packed with `struct`; rarer records use msgpack. This module is pure and knows
nothing about files or the rules of Raft.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Final, NamedTuple

from ...base import codec
from ...base.deferred import dataclass

ENTRY: Final = 1
TRUNCATE: Final = 2
TERM: Final = 3
COMMIT: Final = 4
COMPACT: Final = 5
INSTALL: Final = 6
CHECKPOINT: Final = 7

_U64: Final = struct.Struct(">Q")
_U64_PAIR: Final = struct.Struct(">QQ")
_RECORD: Final = struct.Struct(">BI")
_ENTRY: Final = struct.Struct(">BIQQ")
MAGIC: Final = b"\xf1HCf"
_HEAD: Final = struct.Struct(">4sIQI")
_U32: Final = struct.Struct(">I")
HEAD_BYTES: Final = _HEAD.size + _U32.size


@dataclass(frozen=True, slots=True)
class DumpRef:
    """A reference to the Raft snapshot of the state at `index`, stored as dumps/`name`."""

    index: int
    term: int
    sha256: str
    name: str


# This is a named tuple because one is built for every sync.
class LogCheckpoint(NamedTuple):
    """The state of the log at one point, without its entries.

    Every segment starts with one, so that earlier segments can be deleted.
    """

    anchor_index: int
    anchor_term: int
    last_index: int
    last_term: int
    term: int
    vote: str | None
    commit_index: int
    dump: DumpRef | None


def make_initial_checkpoint(
    anchor_index: int, anchor_term: int, dump: DumpRef | None
) -> LogCheckpoint:
    """Return the checkpoint of an empty log, which starts at the snapshot `dump`, if any."""
    index, term = (anchor_index, anchor_term) if dump is None else (dump.index, dump.term)
    return LogCheckpoint(index, term, index, term, term, None, index, dump)


def iter_records(data: bytes, start: int, stop: int) -> Iterator[tuple[int, int, int]]:
    """Yield the kind of each record in `data[start:stop]`, and where its body starts and stops.

    Raises:
        ValueError: The records do not fill the range exactly.
    """
    position = start
    while position < stop:
        if position + _RECORD.size > stop:
            raise ValueError("a record header is truncated")
        kind, length = _RECORD.unpack_from(data, position)
        position += _RECORD.size
        if position + length > stop:
            raise ValueError("a record extends beyond its frame")
        yield kind, position, position + length
        position += length


def encode_entry_head(index: int, term: int, size_bytes: int) -> bytes:
    """Encode the part of an entry record that precedes the entry's data."""
    return _ENTRY.pack(ENTRY, size_bytes + _U64_PAIR.size, index, term)


def decode_entry(data: bytes, start: int, stop: int) -> tuple[bytes, int, int]:
    """Decode the body of an entry record, `data[start:stop]`, into (data, index, term)."""
    if stop - start < _U64_PAIR.size:
        raise ValueError("an entry record is too short")
    index, term = _U64_PAIR.unpack_from(data, start)
    return data[start + _U64_PAIR.size : stop], index, term


def _encode_record(kind: int, body: bytes) -> bytes:
    return _RECORD.pack(kind, len(body)) + body


def encode_commit(index: int) -> bytes:
    return _encode_record(COMMIT, _U64.pack(index))


def decode_commit(body: bytes) -> int:
    if len(body) != _U64.size:
        raise ValueError(f"a commit record has an invalid length of {len(body)} bytes")
    return int(_U64.unpack(body)[0])


def encode_truncate(index: int, term_before: int) -> bytes:
    """Encode a record that deletes the entries from `index` onward.

    `term_before` is the term of entry `index - 1`.
    """
    return _encode_record(TRUNCATE, _U64_PAIR.pack(index, term_before))


def decode_truncate(body: bytes) -> tuple[int, int]:
    if len(body) != _U64_PAIR.size:
        raise ValueError(f"a truncate record has an invalid length of {len(body)} bytes")
    index, term_before = _U64_PAIR.unpack(body)
    return index, term_before


def encode_term(term: int, vote: str | None) -> bytes:
    return _encode_record(TERM, codec.pack([term, vote]))


def decode_term(body: bytes) -> tuple[int, str | None]:
    term, vote = codec.unpack(body)
    return int(term), None if vote is None else str(vote)


def encode_compact(keep_from: int, term: int, dump: DumpRef) -> bytes:
    return _encode_record(COMPACT, codec.pack([keep_from, term, _pack_dump_ref(dump)]))


def decode_compact(body: bytes) -> tuple[int, int, DumpRef]:
    keep_from, term, dump = codec.unpack(body)
    return int(keep_from), int(term), _unpack_dump_ref(dump)


def encode_install(dump: DumpRef) -> bytes:
    return _encode_record(INSTALL, codec.pack(_pack_dump_ref(dump)))


def decode_install(body: bytes) -> DumpRef:
    return _unpack_dump_ref(codec.unpack(body))


def encode_checkpoint(checkpoint: LogCheckpoint) -> bytes:
    dump = None if checkpoint.dump is None else _pack_dump_ref(checkpoint.dump)
    numbers = [
        checkpoint.anchor_index,
        checkpoint.anchor_term,
        checkpoint.last_index,
        checkpoint.last_term,
    ]
    return _encode_record(
        CHECKPOINT,
        codec.pack([*numbers, checkpoint.term, checkpoint.vote, checkpoint.commit_index, dump]),
    )


def decode_checkpoint(body: bytes) -> LogCheckpoint:
    *numbers, term, vote, commit, dump = codec.unpack(body)
    anchor_index, anchor_term, last_index, last_term = (int(number) for number in numbers)
    return LogCheckpoint(
        anchor_index,
        anchor_term,
        last_index,
        last_term,
        int(term),
        None if vote is None else str(vote),
        int(commit),
        None if dump is None else _unpack_dump_ref(dump),
    )


def _pack_dump_ref(dump: DumpRef) -> list[object]:
    return [dump.index, dump.term, dump.sha256, dump.name]


def _unpack_dump_ref(value: object) -> DumpRef:
    if not isinstance(value, list) or len(value) != 4:
        raise ValueError("malformed reference to a Raft snapshot")
    index, term, sha256, name = value
    return DumpRef(int(index), int(term), str(sha256), str(name))


# This is a named tuple because a start builds one for every frame of the log.
class LogFrame(NamedTuple):
    """A complete frame. Its payload is `data[start:stop]`; the next frame starts at `end`."""

    number: int
    previous: int
    crc: int
    start: int
    stop: int
    end: int


def encode_frame(
    number: int, previous_crc: int, records: list[bytes], salt: int
) -> tuple[bytes, int]:
    """Return a frame's bytes and CRC. A record may span several items of `records`."""
    payload = b"".join(records)
    head = _HEAD.pack(MAGIC, len(payload), number, previous_crc)
    head_crc = codec.crc32(head, salt)
    crc = codec.crc32(payload, head_crc)
    return b"".join((head, _U32.pack(head_crc), payload, _U32.pack(crc))), crc


def _read_frame_head(data: bytes, offset: int, salt: int) -> tuple[int, int, int, int] | None:
    """Return (payload length, number, previous CRC, head CRC), or None if invalid."""
    if offset + HEAD_BYTES > len(data):
        return None
    magic, length, number, previous = _HEAD.unpack_from(data, offset)
    (head_crc,) = _U32.unpack_from(data, offset + _HEAD.size)
    if magic != MAGIC or codec.crc32(data[offset : offset + _HEAD.size], salt) != head_crc:
        return None
    return length, number, previous, head_crc


def read_frame(data: bytes, offset: int, salt: int) -> LogFrame | None:
    """Return the frame at `offset`, or None if there is no complete, valid frame."""
    head = _read_frame_head(data, offset, salt)
    if head is None:
        return None
    length, number, previous, head_crc = head
    start = offset + HEAD_BYTES
    stop = start + length
    if stop + _U32.size > len(data):
        return None
    crc = codec.crc32(memoryview(data)[start:stop], head_crc)
    if _U32.unpack_from(data, stop)[0] != crc:
        return None
    return LogFrame(number, previous, crc, start, stop, stop + _U32.size)


def find_later_frame(data: bytes, number: int, salt: int) -> int | None:
    """Search `data` for a log frame numbered above `number`.

    Returns the frame's position, or None. A valid frame header is enough, because a later frame is
    written only after frame `number` is durable.
    """
    position = data.find(MAGIC)
    while position >= 0:
        head = _read_frame_head(data, position, salt)
        if head is not None and head[1] > number:
            return position
        position = data.find(MAGIC, position + 1)
    return None
