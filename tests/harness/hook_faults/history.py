"""The events of a run, in one file to which the test and all members append.

Each event is one write to a file in append mode. The file therefore orders the events of all
processes without a clock, and keeps those of a killed process.
"""

from __future__ import annotations

import hashlib
import json
import sqlite3
import time
from collections.abc import Sequence
from contextlib import closing
from dataclasses import asdict, dataclass, field
from enum import StrEnum, auto
from pathlib import Path
from typing import Final

from heroctl_core.state import saved_copy
from heroctl_core.state.extensions import PREFIX
from heroctl_core.state.table_view import TableView
from heroctl_core.state.view import View

DISK: Final = "disk"
MEMORY: Final = "memory"
SQLITE: Final = "sqlite"
EXTENSIONS: Final = (DISK, MEMORY, SQLITE)
NO_DATA: Final = "empty"

Digests = dict[str, str]  # The digest of some data, by extension.

_database_digests: Final[dict[tuple[str, ...], str]] = {}  # By the keys of a copy's chunks.


class EventKind(StrEnum):
    """What has happened."""

    # The members record these.
    WROTE = auto()  # The service has changed its data.
    SERIALIZED = auto()  # `serialize` is about to return this data.
    RECEIVED = auto()  # `deserialize` was called with this data.
    READY = auto()  # The member was ready, and had this data.
    STORED = auto()  # The state of a member or an archive had this copy.
    TRAPPED = auto()  # A load or save is held, or is about to fail.
    RESPONSE = auto()
    # The test records these.
    STARTED = auto()
    EMPTIED = auto()  # A member has lost its disk, or one extension's file.
    RESTORING = auto()  # The next epochs start with this copy.
    SURVIVING = auto()  # They may also have this data of a survivor.
    SETTLED = auto()  # No operation is running, and this is the copy.
    NOTE = auto()


@dataclass(frozen=True, slots=True)
class HookEvent:
    """One line of the history.

    Attributes:
        epoch: The epoch of the state, which each restore increments.
        time_s: The monotonic time, which only helps to read the history.
    """

    kind: str
    member: str = ""
    extension: str = ""
    digest: str = ""
    epoch: int | None = None
    text: str = ""
    request_id: int | None = None
    time_s: float = field(default_factory=time.monotonic)

    def __str__(self) -> str:
        epoch = "" if self.epoch is None else f"epoch {self.epoch}"
        request = "" if self.request_id is None else f"#{self.request_id}"
        words = (self.member, self.kind, request, self.extension, self.digest, epoch, self.text)
        return " ".join(filter(None, words))


class HookHistory:
    """The file of events. Any thread may record, but only one may read.

    Attributes:
        events: The events that this process has read.
    """

    def __init__(self, directory: Path) -> None:
        self.events: list[HookEvent] = []
        self._path = directory / "history.jsonl"
        self._path.touch()
        self._offset = 0

    def record(self, event: HookEvent) -> None:
        """Append an event."""
        # The first newline ends any line that a killed process has left incomplete.
        line = f"\n{json.dumps(asdict(event))}\n"
        with self._path.open("ab", buffering=0) as file:
            file.write(line.encode())

    def read_new_events(self) -> list[HookEvent]:
        """Return the events that were appended since the last call."""
        with self._path.open("rb") as file:
            file.seek(self._offset)
            complete, _, _ = file.read().rpartition(b"\n")
        self._offset += len(complete)
        lines = [line for line in complete.splitlines() if line.endswith(b"}")]
        events = [HookEvent(**json.loads(line)) for line in lines]
        self.events += events
        return events

    def format(self) -> str:
        """Return all events, one in each line."""
        self.read_new_events()
        start_s = self.events[0].time_s
        return "\n".join(f"{event.time_s - start_s:7.2f} {event}" for event in self.events)


def compute_digest(data: bytes) -> str:
    """Return the name by which the history refers to `data`."""
    return _digest_chunk_keys(saved_copy.list_chunk_keys(data))


def compute_rows_digest(db: sqlite3.Connection) -> str:
    """Return the name of a database's rows. Its bytes differ between members, as its id does."""
    if not db.execute("select * from sqlite_master").fetchall():
        return NO_DATA
    rows = db.execute("select content from parts order by id").fetchall()
    return compute_digest(b"".join(content for (content,) in rows))


def compute_database_digest(data: bytes | memoryview) -> str:
    """Return the name of the rows in the bytes of a database, or "damaged"."""
    with closing(sqlite3.connect(":memory:")) as db:
        try:
            # These two bytes turn off WAL mode, in which a database does not open in memory.
            db.deserialize(b"".join((data[:18], b"\x01\x01", data[20:])))
            is_intact = db.execute("pragma integrity_check").fetchall() == [("ok",)]
            return compute_rows_digest(db) if is_intact else "damaged"
        except sqlite3.DatabaseError:
            return "damaged"


def find_copies(view: View) -> Digests:
    """Return the digests of the copies in a state."""
    copies = {}
    for extension in EXTENSIONS:
        rows = view.tables.get(PREFIX + extension)
        head = saved_copy.read_head(rows)
        if rows is not None and head is not None:
            copies[extension] = _digest_copy(extension, rows, head)
    return copies


def _digest_copy(extension: str, rows: TableView, head: saved_copy.Head) -> str:
    if any(rows.get(key) is None for key in head.chunks):
        return "incomplete"
    if extension != SQLITE:
        return _digest_chunk_keys(head.chunks)
    if head.chunks not in _database_digests:
        data = saved_copy.join_chunks(rows, head)
        assert data is not None
        _database_digests[head.chunks] = compute_database_digest(data)
    return _database_digests[head.chunks]


def _digest_chunk_keys(keys: Sequence[str]) -> str:
    return hashlib.sha256(" ".join(keys).encode()).hexdigest()[:10] if keys else NO_DATA
