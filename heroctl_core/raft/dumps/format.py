"""The bytes of a dump: a header, the request table, the audit log, the rows, each with its CRC.

    dump  = b"heroctl dump\\n" 13 | frame | frame | ... | empty frame
    frame = length u32 | CRC-32 of the payload u32 | payload: msgpack
            first [header map], then [0, piece of the request table], [2, piece of the audit log]
            and [1, kind, [key, row, ...]]

Format 1 had no audit log.

Streams in both directions. Knows no folder, no log, and no way to write a file.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any, Final

from ... import limits
from ...base import codec
from ...errors import Damaged, UnsupportedVersion
from ...state.machine import DumpState, Row
from ..interface import Generation, Lineage

FORMAT: Final = 2
MAGIC: Final = b"heroctl dump\n"
FRAME_BYTES: Final = 256 * limits.KIB  # packed or read at once: a millisecond
_FRAME_BYTES_MAX: Final = limits.FRAME_BYTES
_BATCH_ROWS: Final = 200  # between two chances for other threads: hashing them is machine code
_FRAME: Final = struct.Struct(">II")
_REQUESTS: Final = 0
_ROWS: Final = 1
_AUDIT: Final = 2

Read = Callable[[int], bytes]  # exactly so many bytes, fewer at the end of the file
Pause = Callable[[], None]


@dataclass(frozen=True, slots=True)
class DumpHeader:
    """What a dump says of itself. `configuration` is the encoded one at `index`; counts,
    fingerprints (as numbers) and versions of extensions are by kind; older releases write and read
    no versions."""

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
    """The pieces of the file, about FRAME_BYTES each; `pause` is called between short steps."""
    yield MAGIC
    yield _frame([_pack_header(header)])
    for mark, table in ((_REQUESTS, state.request_bytes(pause)), (_AUDIT, state.audit.to_bytes())):
        for start in range(0, len(table), FRAME_BYTES):
            yield _frame([mark, table[start : start + FRAME_BYTES]])
    for kind in state.view.kinds:
        yield from _row_frames(kind, state.view.items(kind), pause)
    yield _FRAME.pack(0, 0)


def _row_frames(kind: str, items: Iterator[tuple[str, bytes]], pause: Pause) -> Iterator[bytes]:
    flat: list[str | bytes] = []
    size = 0
    for count, (key, row) in enumerate(items, 1):
        flat += (key, row)
        size += len(key) + len(row) + 8
        if size >= FRAME_BYTES:
            yield _frame([_ROWS, kind, flat])
            flat, size = [], 0
        if count % _BATCH_ROWS == 0:
            pause()
    if flat:
        yield _frame([_ROWS, kind, flat])


def _frame(value: list[Any]) -> bytes:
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
    """One pass over a dump: the header, then the request table, the audit log, the rows.

    Raises Damaged with the name and the offset. Only when `rows` is exhausted the file's structure
    is known to be whole; whether the rows are the right ones, fingerprints tell.
    """

    def __init__(self, read: Read, name: str, pause: Pause) -> None:
        self._read = read
        self._name = name
        self._pause = pause
        self._offset = 0
        if self._take(len(MAGIC)) != MAGIC:
            raise Damaged(f"{name} is no dump")
        self.header = self._header()
        self._ahead = self._next()

    def requests(self) -> bytes:
        """The request table, as DumpState.request_bytes() gave it."""
        return self._joined(_REQUESTS)

    def audit(self) -> bytes:
        """The audit log, as Audit.to_bytes() gave it; empty in format 1. After `requests`."""
        return self._joined(_AUDIT)

    def _joined(self, mark: int) -> bytes:
        pieces: list[bytes] = []
        while self._ahead is not None and self._ahead[0] == mark:
            pieces.append(self._ahead[1])
            self._ahead = self._next()
        return b"".join(pieces)

    def rows(self) -> Iterator[Row]:
        """Every row; after `audit`."""
        for kind, batch in self.batches():
            for key, row in batch:
                yield kind, key, row

    def batches(self) -> Iterator[tuple[str, list[tuple[str, bytes]]]]:
        """Every row, some of one kind at a time; after `audit`."""
        value = self._ahead
        while value is not None:
            if value[0] != _ROWS or len(value) != 3 or not isinstance(value[2], list):
                raise self._damaged("a frame that must hold rows does not")
            _, kind, flat = value
            for at in range(0, len(flat), 2 * _BATCH_ROWS):
                part = flat[at : at + 2 * _BATCH_ROWS]
                yield kind, list(zip(part[::2], part[1::2], strict=False))
                self._pause()
            value = self._next()
        if self._read(1):
            raise self._damaged("something follows the end")

    def _header(self) -> DumpHeader:
        value = self._next()
        if value is None:
            raise self._damaged("there is no header")
        head = value[0]
        if not isinstance(head, dict) or not isinstance(head.get("format"), int):
            raise self._damaged("the first frame is no header")
        if head["format"] > FORMAT:
            raise UnsupportedVersion(
                f"{self._name} has dump format {head['format']}, this release reads up to {FORMAT}",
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
            raise self._damaged(f"the header is incomplete: {error!r}") from error

    def _next(self) -> list[Any] | None:
        """The next frame's value, None for the last."""
        length, crc = _FRAME.unpack(self._take(_FRAME.size))
        if length == 0 and crc == 0:
            return None
        if length > _FRAME_BYTES_MAX:
            raise self._damaged(f"a frame of {length} bytes")
        payload = self._take(length)
        if codec.crc32(payload) != crc:
            raise self._damaged("checksum mismatch")
        try:
            value = codec.unpack(payload)
        except ValueError as error:
            raise self._damaged(str(error)) from error
        if not isinstance(value, list) or not value:
            raise self._damaged("a frame that is no list")
        return value

    def _take(self, length: int) -> bytes:
        data = self._read(length)
        if len(data) != length:
            raise self._damaged(f"the file ends {length - len(data)} bytes too early")
        self._offset += length
        return data

    def _damaged(self, what: str) -> Damaged:
        return Damaged(f"{self._name} before byte {self._offset}: {what}")
