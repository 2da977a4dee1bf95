r"""The file format of a Raft snapshot (dump): header, request table, audit log and rows.

    dump  = b"heroctl dump\n" 13 | frame | frame | ... | empty frame
    frame = length u32 | CRC-32 of the payload u32 | payload: msgpack
            first [header map], then [0, chunk of the request table], [2, chunk of the audit log]
            and [1, kind, [key, row, ...]]

Format 1 had no audit log.

Encoding and decoding are both streaming. This module does no file I/O.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from typing import Any, Final

from ... import limits
from ...base import codec
from ...base.deferred import dataclass
from ...errors import Damaged, UnsupportedVersion
from ...state.machine import DumpState
from ...state.view import Row
from ..interface import Generation, Lineage

FORMAT: Final = 2
MAGIC: Final = b"heroctl dump\n"
FRAME_BYTES: Final = 256 * limits.KIB  # Packing or reading one frame takes a millisecond.
_FRAME_BYTES_MAX: Final = limits.FRAME_BYTES
_BATCH_ROWS: Final = 200  # Rows between yields to other threads; they are hashed in native code.
_FRAME: Final = struct.Struct(">II")
_REQUESTS: Final = 0
_ROWS: Final = 1
_AUDIT: Final = 2

Read = Callable[[int], bytes]  # Returns exactly that many bytes, or fewer at the end of the file.
Pause = Callable[[], None]


@dataclass(frozen=True, slots=True)
class DumpHeader:
    """The metadata at the start of a Raft snapshot.

    `configuration` is the encoded membership at `index`. `counts`, `fingerprints` and the extension
    `versions` are keyed by row kind. An old snapshot has no `versions`.
    """

    lineage: Lineage
    index: int
    term: int
    configuration: bytes
    revision: int
    epoch: int
    time_ms: int
    counts: dict[str, int]
    fingerprints: dict[str, int]
    versions: dict[str, int]


def encode_dump(header: DumpHeader, state: DumpState, pause: Pause) -> Iterator[bytes]:
    """Yield the snapshot file frame by frame, calling `pause` regularly within large frames."""
    yield MAGIC
    yield _encode_frame([_pack_header(header)])
    for part in state.requests.iter_serialized_parts():
        yield from _encode_section_frames(_REQUESTS, part)
    yield from _encode_section_frames(_AUDIT, state.audit.to_bytes())
    for kind in state.view.kinds:
        yield from _encode_row_frames(kind, state.view.items(kind), pause)
    yield _FRAME.pack(0, 0)


def _encode_section_frames(section: int, data: bytes) -> Iterator[bytes]:
    for start in range(0, len(data), FRAME_BYTES):
        yield _encode_frame([section, data[start : start + FRAME_BYTES]])


def _encode_row_frames(
    kind: str, items: Iterator[tuple[str, bytes]], pause: Pause
) -> Iterator[bytes]:
    flat: list[str | bytes] = []
    size = 0
    for count, (key, row) in enumerate(items, 1):
        flat += (key, row)
        size += len(key) + len(row) + 8
        if size >= FRAME_BYTES:
            yield _encode_frame([_ROWS, kind, flat])
            flat = []
            size = 0
        if count % _BATCH_ROWS == 0:
            pause()
    if flat:
        yield _encode_frame([_ROWS, kind, flat])


def _encode_frame(value: list[Any]) -> bytes:
    payload = codec.pack(value)
    return _FRAME.pack(len(payload), codec.crc32(payload)) + payload


def _pack_header(header: DumpHeader) -> dict[str, Any]:
    return {
        "configuration": header.configuration,
        "counts": header.counts,
        "epoch": header.epoch,
        "fingerprints": {k: f.to_bytes(32) for k, f in header.fingerprints.items()},
        "format": FORMAT,
        "index": header.index,
        "lineage": [[g.number, g.restore_id] for g in header.lineage],
        "revision": header.revision,
        "term": header.term,
        "time_ms": header.time_ms,
        "versions": header.versions,
    }


class DumpReader:
    """Reads a Raft snapshot in one pass: header, request table, audit log, then rows.

    Methods raise Damaged with the file name and offset. The file's structure is known to be intact
    only once `iter_rows` is exhausted. The caller verifies the rows against the fingerprints.
    """

    def __init__(self, read: Read, name: str, pause: Pause) -> None:
        self._read = read
        self._name = name
        self._pause = pause
        self._offset = 0
        if self._read_exactly(len(MAGIC)) != MAGIC:
            raise Damaged(f"{name} is not a Raft snapshot")
        self.header = self._read_header()
        self._lookahead = self._read_frame()

    def read_request_table(self) -> bytes:
        """Read the request table, in the format of `RequestTable.to_bytes`."""
        return b"".join(self._iter_section_chunks(_REQUESTS))

    def read_audit_log(self) -> bytes:
        """Read the audit log, which follows the request table and is empty in format 1."""
        return b"".join(self._iter_section_chunks(_AUDIT))

    def skip_to_rows(self) -> None:
        """Verify the frames of the request table and the audit log without keeping them."""
        for section in (_REQUESTS, _AUDIT):
            for _ in self._iter_section_chunks(section):
                pass

    def _iter_section_chunks(self, section: int) -> Iterator[bytes]:
        while self._lookahead is not None and self._lookahead[0] == section:
            yield self._lookahead[1]
            self._lookahead = self._read_frame()

    def iter_rows(self) -> Iterator[Row]:
        """Yield every row. Call `read_audit_log` or `skip_to_rows` first."""
        for kind, batch in self.iter_row_batches():
            for key, row in batch:
                yield kind, key, row

    def iter_row_batches(self) -> Iterator[tuple[str, list[tuple[str, bytes]]]]:
        """Yield the rows in batches of one kind. Call `read_audit_log` or `skip_to_rows` first."""
        value = self._lookahead
        while value is not None:
            if value[0] != _ROWS or len(value) != 3 or not isinstance(value[2], list):
                raise self._make_damaged_error("expected a frame of rows")
            _, kind, flat = value
            for start in range(0, len(flat), 2 * _BATCH_ROWS):
                part = flat[start : start + 2 * _BATCH_ROWS]
                yield kind, list(zip(part[::2], part[1::2], strict=False))
                self._pause()
            value = self._read_frame()
        if self._read(1):
            raise self._make_damaged_error("unexpected data after the end marker")

    def _read_header(self) -> DumpHeader:
        value = self._read_frame()
        if value is None:
            raise self._make_damaged_error("the header is missing")
        head = value[0]
        if not isinstance(head, dict) or not isinstance(head.get("format"), int):
            raise self._make_damaged_error("the first frame is not a header")
        if head["format"] > FORMAT:
            raise UnsupportedVersion(
                f"{self._name} has Raft snapshot format {head['format']}, this release reads up to "
                f"{FORMAT}",
                hint="start this node with the newer HeroCtl that wrote it",
            )
        try:
            return DumpHeader(
                lineage=tuple(Generation(int(n), str(r)) for n, r in head["lineage"]),
                index=int(head["index"]),
                term=int(head["term"]),
                configuration=bytes(head["configuration"]),
                revision=int(head["revision"]),
                epoch=int(head["epoch"]),
                time_ms=int(head["time_ms"]),
                counts=dict(head["counts"]),
                fingerprints={k: int.from_bytes(f) for k, f in head["fingerprints"].items()},
                versions={str(k): int(v) for k, v in head.get("versions", {}).items()},
            )
        except (KeyError, TypeError, ValueError, AttributeError) as error:
            raise self._make_damaged_error(f"the header is incomplete: {error!r}") from error

    def _read_frame(self) -> list[Any] | None:
        """Return the decoded next frame, or None at the end marker."""
        length, crc = _FRAME.unpack(self._read_exactly(_FRAME.size))
        if length == 0 and crc == 0:
            return None
        if length > _FRAME_BYTES_MAX:
            raise self._make_damaged_error(f"a frame of {length} bytes exceeds the limit")
        payload = self._read_exactly(length)
        if codec.crc32(payload) != crc:
            raise self._make_damaged_error("checksum mismatch")
        try:
            value = codec.unpack(payload)
        except ValueError as error:
            raise self._make_damaged_error(str(error)) from error
        if not isinstance(value, list) or not value:
            raise self._make_damaged_error("a frame is not a list")
        return value

    def _read_exactly(self, length: int) -> bytes:
        data = self._read(length)
        if len(data) != length:
            raise self._make_damaged_error(f"the file ends {length - len(data)} bytes too early")
        self._offset += length
        return data

    def _make_damaged_error(self, problem: str) -> Damaged:
        return Damaged(f"{self._name} before byte {self._offset}: {problem}")
