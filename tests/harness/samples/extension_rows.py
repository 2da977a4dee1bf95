"""Extensions whose calls write exactly the rows that they are given. None deletes a row."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from heroctl_core import Extension, TypedExtension
from heroctl_core.base.codec import pack, unpack
from heroctl_core.state import saved_copy

TENANTS: Final[TypedExtension[Any, Any, Any]] = TypedExtension(
    "tenants", lambda rows, changes, stamp: changes
)
RAW: Final = Extension("raw", lambda rows, payload, stamp: unpack(payload))
# This stores its rows as a `SnapshotHooks` does, but only when a test makes the calls.
FILES: Final = Extension("files", saved_copy.apply_call)


def write_raw_rows(node: Any, changes: Mapping[str, bytes | None]) -> int:
    """Change rows of RAW, and return the revision."""
    return int(node.extensions[RAW.name].call(pack(dict(changes))).revision)


def list_calls_of_save(data: bytes) -> list[bytes]:
    """Return the payloads with which snapshot hooks save `data`, in order."""
    writer = bytes(saved_copy.WRITER_BYTES)
    head = saved_copy.Head(saved_copy.list_chunk_keys(data), 0, False, 0)
    return [
        saved_copy.encode_outdate(),
        saved_copy.encode_begin(writer, head),
        *(saved_copy.encode_chunk(writer, chunk) for chunk in saved_copy.iter_chunks(data)),
        saved_copy.encode_commit(writer, head),
    ]
