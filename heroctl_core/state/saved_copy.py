"""The rows in which an extension table stores the copy of a service's own data.

    head           The keys of the copy's chunks, in order. Replacing it publishes a new copy.
    chunk/DIGEST   A part of the bytes. A save writes only the chunks that are not stored yet.
    writer         The id of the unfinished save. A restore or a rival save removes or replaces it,
                   which makes the remaining calls of that save fail.
    outdated       A mark that a member had newer data, which it has not stored.

They are ordinary rows, so they reach joining members and change segments, and a member without the
hooks stores them too.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator, Mapping
from dataclasses import field, replace
from functools import lru_cache
from typing import Final

from .. import limits
from ..base.codec import pack, unpack
from ..base.deferred import dataclass
from .extensions import PREFIX, CallStamp, Changes, Refusal, is_application_table
from .table_view import TableView
from .tables import Table
from .view import View

# Every member writes a changed copy to its log, and a closing node waits for that.
DATA_BYTES: Final = 32 * limits.MIB
CHUNK_BYTES: Final = 128 * limits.KIB
HEAD: Final = "head"
WRITER: Final = "writer"
WRITER_BYTES: Final = 16
OUTDATED: Final = "outdated"
OVERTAKEN: Final = "a restore has overtaken the save"
_CHUNK_PREFIX: Final = "chunk/"
_MARK: Final = b"1"


@dataclass(frozen=True, slots=True)
class Head:
    """The description of a complete copy.

    Attributes:
        chunks: The keys of its chunks, in order.
        restored: The revision of the restore to which the saved data belonged, or 0.
        has_survivor_data: Whether that restore was a forced bootstrap, and the data is that of its
            survivor.
        saved_ms: The time of the save, in Unix milliseconds.
    """

    chunks: tuple[str, ...]
    restored: int
    has_survivor_data: bool
    saved_ms: int

    def encode(self) -> bytes:
        return pack(
            {
                "chunks": list(self.chunks),
                "restored": self.restored,
                "saved_ms": self.saved_ms,
                "survivor": self.has_survivor_data,
            }
        )


@lru_cache(maxsize=8)  # Each poll and status decodes the same row again.
def decode_head(row: bytes | None) -> Head | None:
    """Return the head in a row, or None if the row is missing or another extension wrote it."""
    try:
        fields = unpack(row or b"")
        chunks = tuple(fields["chunks"])
        head = Head(chunks, fields["restored"], fields["survivor"], fields["saved_ms"])
    except (ValueError, TypeError, KeyError):
        return None
    types = type(head.restored), type(head.has_survivor_data), type(head.saved_ms)
    is_valid = (
        types == (int, bool, int)
        and 0 <= head.saved_ms < 2**47  # Messages format it as a date.
        and len(chunks) <= DATA_BYTES // CHUNK_BYTES
        and all(type(key) is str and key.startswith(_CHUNK_PREFIX) for key in chunks)
    )
    return head if is_valid else None


def read_head(rows: TableView | None) -> Head | None:
    return None if rows is None else decode_head(rows.get(HEAD))


def is_copy_key(key: str) -> bool:
    return key in (HEAD, WRITER, OUTDATED) or key.startswith(_CHUNK_PREFIX)


def iter_chunks(data: bytes | memoryview) -> Iterator[memoryview]:
    """Yield the chunks of `data` in order, without copying it."""
    for start in range(0, len(data), CHUNK_BYTES):
        yield memoryview(data)[start : start + CHUNK_BYTES]


def list_chunk_keys(data: bytes | memoryview) -> tuple[str, ...]:
    return tuple(map(_name_chunk, iter_chunks(data)))


def join_chunks(rows: TableView, head: Head) -> bytes | None:
    """Return the bytes of a copy, or None if a chunk is missing."""
    chunks = [chunk for key in head.chunks if (chunk := rows.get(key)) is not None]
    return b"".join(chunks) if len(chunks) == len(head.chunks) else None


@dataclass(frozen=True, slots=True)
class CapturedData:
    """The data that goes straight into one archive, without being stored in the rows.

    Such an archive differs from the cluster's state at its revision, so it must never become a
    backup onto which change segments are replayed.

    Attributes:
        copies: The head and the bytes of each copy, by extension.
        failures: Why the other extensions have none.
    """

    copies: Mapping[str, tuple[Head, bytes | memoryview]] = field(default_factory=dict, repr=False)
    failures: Mapping[str, str] = field(default_factory=dict)

    def discard(self, cause: str) -> CapturedData:
        """Return the result with a failure in place of each copy."""
        return CapturedData(failures={**self.failures, **dict.fromkeys(self.copies, cause)})

    def add_to(self, view: View) -> View:
        """Return the state as saves of these copies would leave it."""
        tables = dict(view.tables)
        for name, (head, data) in self.copies.items():
            section = PREFIX + name
            rows = tables.get(section) or Table(section).view()
            tables[section] = _replace_copy(rows, head, data)
        return replace(view, tables=tables)


def describe_missing_data(causes: Mapping[str, str]) -> str:
    """Name the extensions whose hooks could not save their data, each with the cause."""
    return "; ".join(
        f"the current data of extension {name}, because {cause}" for name, cause in causes.items()
    )


def describe_failed_saves(view: View) -> str:
    """Name the extensions that had newer data than their copy, and could not begin to store it."""
    names = [
        section.removeprefix(PREFIX)
        for section, rows in view.tables.items()
        if is_application_table(section) and rows.get(OUTDATED) == _MARK and not rows.get(WRITER)
    ]
    cause = "its last save has failed, and only a running node can repeat that"
    return describe_missing_data(dict.fromkeys(names, cause))


def end_unfinished_saves(view: View, present: View) -> View:
    """Remove the `writer` rows from a state to restore, whose saves may still be running.

    No save runs on a table that is empty at present, so a restore test sees the archive's rows.
    """
    tables = dict(view.tables)
    for section, rows in view.tables.items():
        is_saving = rows.get(OUTDATED) == _MARK and len(rows.get(WRITER) or b"") == WRITER_BYTES
        is_in_use = section in present.tables and present.count(section)
        if is_application_table(section) and is_saving and is_in_use:
            table = Table.from_view(rows)
            table.delete(WRITER)
            tables[section] = table.view()
    return replace(view, tables=tables)


def _replace_copy(rows: TableView, head: Head, data: bytes | memoryview) -> TableView:
    table = Table.from_view(rows)
    table.version = rows.version or 1
    for key, chunk in zip(head.chunks, iter_chunks(data), strict=True):
        if table.get(key) is None:
            table.put(key, bytes(chunk))
    for key, row in _publish(rows, head).items():
        if row is not None:
            table.put(key, row)
        elif table.get(key) is not None:
            table.delete(key)
    return table.view()


# -- The calls of a save


def encode_outdate() -> bytes:
    """Return the call that marks the copy as outdated."""
    return pack(["outdate", None, None])


def encode_begin(writer: bytes, head: Head) -> bytes:
    """Return the call that starts a save, and overtakes any other one."""
    return pack(["begin", writer, head.encode()])


def encode_chunk(writer: bytes, chunk: memoryview) -> bytes:
    """Return the call that stores one chunk."""
    return pack(["chunk", writer, bytes(chunk)])


def encode_commit(writer: bytes, head: Head) -> bytes:
    """Return the call that publishes the new copy, and deletes the old one."""
    return pack(["commit", writer, head.encode()])


def apply_call(rows: TableView, payload: bytes, _stamp: CallStamp) -> Changes | Refusal:
    """Return the changes of one call of a save. This is the extension's `apply` function."""
    step, writer, value = unpack(payload)
    if step == "outdate":
        return {OUTDATED: _MARK}
    if step != "begin" and (writer is None or rows.get(WRITER) != writer):
        return Refusal("conflict", "a restore or another member's save has overtaken this save")
    if step == "chunk" and len(value) <= CHUNK_BYTES:
        return {_name_chunk(value): value}
    head = decode_head(value)
    if step == "begin" and head is not None:
        # The chunks of an interrupted save are kept only if this save needs them.
        stored = read_head(rows)
        unused = _drop_chunks_except(rows, {*head.chunks, *(stored.chunks if stored else ())})
        return {**unused, WRITER: writer, OUTDATED: _MARK}
    if step == "commit" and head is not None and _list_chunks(rows).issuperset(head.chunks):
        return _publish(rows, head)
    return Refusal("invalid", "this extension takes only the calls of a save")


def _publish(rows: TableView, head: Head) -> Changes:
    unused = _drop_chunks_except(rows, head.chunks)
    return {**unused, HEAD: head.encode(), WRITER: None, OUTDATED: None}


def _name_chunk(chunk: bytes | memoryview) -> str:
    return _CHUNK_PREFIX + hashlib.sha256(chunk).hexdigest()


def _list_chunks(rows: TableView) -> set[str]:
    return {key for key, _ in rows.items(_CHUNK_PREFIX)}


def _drop_chunks_except(rows: TableView, keys: Collection[str]) -> dict[str, None]:
    return dict.fromkeys(sorted(_list_chunks(rows).difference(keys)))
