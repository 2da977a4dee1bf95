"""Write a service's data into the rows of its extension; see `state/saved_copy.py`."""

from __future__ import annotations

import os
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, Final

from ...errors import CommandRejected, Conflict, HeroctlError
from ...services.access_control.authorization import LEADER
from ...state import saved_copy
from ...state.saved_copy import Head
from .waits import wait_until

if TYPE_CHECKING:
    from ...raft.interface import Replicator
    from ...services.catalogue import Catalogue
    from ...state.extensions import Extension

_RETRIES: Final = 6  # If all members save at the same time, one of them succeeds in each round.
_RIVAL_SILENCE_S: Final = 2.0  # After this long without a write, the rival may have been killed.


class CopyWriter:
    """The writer of one extension's copy. Thread-safe."""

    def __init__(self, extension: Extension, replicator: Replicator, catalogue: Catalogue) -> None:
        self._section = extension.section
        self._replicator = replicator
        self._reader = catalogue.reader
        self._commands = catalogue.writer
        self._table = catalogue.extensions[extension.name]

    def read_head(self) -> Head | None:
        """Return the head in this node's state. This never blocks."""
        return saved_copy.decode_head(self._get_row(saved_copy.HEAD))

    def read_current_head(self) -> Head | None:
        """Return the head like `read_head`, or None if the copy is marked as outdated."""
        return self.read_head() if self._get_row(saved_copy.OUTDATED) is None else None

    def read_data(self) -> bytes | None:
        """Return the copy in this node's state, or None if there is no complete one."""
        while (head := self.read_head()) is not None:
            chunks = [chunk for key in head.chunks if (chunk := self._get_row(key)) is not None]
            if self.read_head() == head:  # Otherwise a save has replaced it meanwhile.
                return b"".join(chunks) if len(chunks) == len(head.chunks) else None
        return None

    def mark_outdated(self) -> None:
        """Record that this member may have newer data than the copy, until the next save."""
        if self._get_row(saved_copy.OUTDATED) is None:
            with suppress(HeroctlError):  # The save that follows or precedes it reports the cause.
                self._call(saved_copy.encode_outdate())

    def write(self, head: Head, data: bytes | memoryview, check: Callable[[], None]) -> Head:
        """Replace the copy, unless it is equal, and return its head.

        `check` raises if `data` must not be stored.
        """
        for _ in range(_RETRIES):
            with suppress(Conflict):
                return self._write_once(head, data, check)
            self._wait_for_rival()
        return self._write_once(head, data, check)

    def _write_once(self, head: Head, data: bytes | memoryview, check: Callable[[], None]) -> Head:
        check()
        self._reader.wait_for_barrier("linearizable")
        check()
        stored = self.read_current_head()
        if stored is not None and replace(stored, saved_ms=head.saved_ms) == head:
            return stored
        writer = os.urandom(saved_copy.WRITER_BYTES)
        self._call(saved_copy.encode_begin(writer, head))
        # `check` now sees any restore before that call. A later one removes the writer's row.
        self._reader.wait_for_barrier("linearizable")
        chunks = zip(head.chunks, saved_copy.iter_chunks(data), strict=True)
        missing = {key: chunk for key, chunk in chunks if self._get_row(key) is None}
        if missing:  # Each key is stored with its chunk, and again in the head.
            self._require_room(sum(map(len, missing.values())) + 2 * len(head.encode()))
        for chunk in missing.values():
            check()
            self._call(saved_copy.encode_chunk(writer, chunk))
        check()
        self._call(saved_copy.encode_commit(writer, head))
        return head

    def _require_room(self, new_bytes: int) -> None:
        """Refuse a save that would stop halfway, and leave a full state that refuses all writes."""
        limit_bytes = self._commands.state_limit_bytes
        if self._replicator.machine.size_bytes + new_bytes >= limit_bytes:
            message = f"{new_bytes} more bytes would exceed the state's limit of {limit_bytes}"
            raise CommandRejected("too_large", message)

    def _wait_for_rival(self) -> None:
        """Wait while another member's save advances, so that this one does not overtake it."""
        last_fingerprint = None

        def has_advanced() -> bool:
            return self._reader.fingerprint(self._section) != last_fingerprint

        while wait_until(has_advanced, _RIVAL_SILENCE_S):
            last_fingerprint = self._reader.fingerprint(self._section)
            if self._get_row(saved_copy.WRITER) is None:
                return

    def _get_row(self, key: str) -> bytes | None:
        return self._replicator.machine.get(self._section, key)

    def _call(self, payload: bytes) -> None:
        self._table.call(payload, actor=LEADER)
