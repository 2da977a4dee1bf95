"""The events of a run, in one file to which the test and all members append.

Each event is one write to a file in append mode. The file therefore orders the events of all
processes without a clock, and keeps those of a killed process.
"""

from __future__ import annotations

import hashlib
import json
import time
from collections.abc import Iterable
from dataclasses import asdict, dataclass, field
from enum import StrEnum, auto
from pathlib import Path
from typing import Final

from heroctl_core.state import saved_copy
from heroctl_core.state.extensions import PREFIX
from heroctl_core.state.machine import View

DISK: Final = "disk"
MEMORY: Final = "memory"
EXTENSIONS: Final = (DISK, MEMORY)

Digests = dict[str, str]  # The digest of some data, by extension.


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
    EMPTIED = auto()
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


def find_copies(view: View) -> Digests:
    """Return the digests of the copies in a state."""
    copies = {}
    for extension in EXTENSIONS:
        rows = view.tables.get(PREFIX + extension)
        head = saved_copy.read_head(rows)
        if rows is not None and head is not None:
            is_complete = all(rows.get(key) is not None for key in head.chunks)
            copies[extension] = _digest_chunk_keys(head.chunks) if is_complete else "incomplete"
    return copies


def _digest_chunk_keys(keys: Iterable[str]) -> str:
    return hashlib.sha256(" ".join(keys).encode()).hexdigest()[:10]
