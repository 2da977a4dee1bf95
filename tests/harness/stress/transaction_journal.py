"""The files in which callers in several processes record their transactions and reads.

Each writer appends JSON lines to its own file. A transaction is recorded before it is sent and
again when it ends, so its outcome is unknown if its process is killed in between. All times are
from the monotonic clock, which the processes of a machine share and clock jumps do not affect.
"""

from __future__ import annotations

import fcntl
import json
import os
import tempfile
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from itertools import count
from pathlib import Path
from typing import Any, Final

from .serializability import Outcome, Read, RowVersion, Transaction

_SUFFIX: Final = ".jsonl"
_GATE: Final = "open"  # Callers work only while this file exists, and lock it meanwhile.


class JournalWriter:
    """The journal file of one caller. Thread-safe."""

    def __init__(self, directory: Path, caller_kind: str) -> None:
        self._gate = directory / _GATE
        self._caller_kind = caller_kind
        self._descriptor, path = tempfile.mkstemp(_SUFFIX, f"{caller_kind}-", directory)
        fcntl.fcntl(self._descriptor, fcntl.F_SETFL, os.O_APPEND)
        self._name = Path(path).stem
        self._numbers = count(1)

    def create_id(self) -> str:
        """Return an id that no other operation has."""
        return f"{self._name}-{next(self._numbers)}"

    @contextmanager
    def enter_gate(self) -> Iterator[bool]:
        """Yield whether the caller may work. If so, the journal stays open during the block."""
        try:
            gate = self._gate.open("rb")
        except FileNotFoundError:
            yield False
            return
        with gate:
            fcntl.flock(gate, fcntl.LOCK_SH)
            yield self._gate.exists()

    def record(self, operation: Transaction | Read) -> None:
        """Record an operation, replacing an earlier record with the same id."""
        self._append({type(operation).__name__: asdict(operation)})

    def record_failure(self, message: str) -> None:
        """Record an error that must fail the run."""
        self._append({"failure": f"{self._name} failed: {message}"})

    def close(self) -> None:
        os.close(self._descriptor)

    def _append(self, record: dict[str, object]) -> None:
        line = json.dumps({"caller": self._caller_kind, **record}) + "\n"
        os.write(self._descriptor, line.encode())


class TransactionJournal:
    """The records of all callers, as of the last `refresh`.

    Attributes:
        operations: The operations by id.
        counts: The number of finished operations of each type, by kind of caller.
        committed_s: The start of the newest acknowledged transaction, by kind of caller.
        failures: The unexpected errors of the callers.
    """

    def __init__(self, directory: Path) -> None:
        directory.mkdir(exist_ok=True)
        self.directory = directory
        self.operations: dict[str, Transaction | Read] = {}
        self.counts: dict[str, Counter[str]] = {}
        self.committed_s: dict[str, float] = {}
        self.failures: list[str] = []
        self._offsets: dict[Path, int] = {}

    def open_gate(self) -> None:
        """Let the callers work."""
        (self.directory / _GATE).touch()

    def close_gate(self) -> None:
        """Let the callers start nothing new."""
        (self.directory / _GATE).rename(self.directory / "closed")

    def is_idle(self) -> bool:
        """Return whether all callers have finished or died since the gate was closed."""
        with (self.directory / "closed").open("rb") as gate:
            try:
                fcntl.flock(gate, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                return False
        return True

    def refresh(self) -> None:
        """Load the new records. A line without an end is still being written, or was cut off."""
        for path in self.directory.glob(f"*{_SUFFIX}"):
            offset = self._offsets.get(path, 0)
            with path.open("rb") as file:
                file.seek(offset)
                *lines, unfinished = file.read().split(b"\n")
                self._offsets[path] = file.tell() - len(unfinished)
            for line in lines:
                self._load_record(json.loads(line))

    def _load_record(self, record: dict[str, Any]) -> None:
        if "failure" in record:
            self.failures.append(record["failure"])
        elif "Read" in record:
            self._load_read(record["caller"], record["Read"])
        else:
            self._load_transaction(record["caller"], record["Transaction"])

    def _load_read(self, caller_kind: str, fields: dict[str, Any]) -> None:
        rows = {name: RowVersion(*version) for name, version in fields["rows"].items()}
        fields = {**fields, "rows": rows}
        read = Read(**fields)
        self.operations[read.id] = read
        counter = "gets" if len(rows) == 1 else "lists"
        self._count(caller_kind, "stale reads" if read.is_stale else counter)

    def _load_transaction(self, caller_kind: str, fields: dict[str, Any]) -> None:
        fields = {**fields, "outcome": Outcome(fields["outcome"])}
        transaction = Transaction(**fields)
        if transaction.id in self.operations:
            self._count(caller_kind, Outcome.UNKNOWN, -1)
        self._count(caller_kind, transaction.outcome)
        self.operations[transaction.id] = transaction
        if transaction.outcome is Outcome.COMMITTED:
            newest_s = self.committed_s.get(caller_kind, 0.0)
            self.committed_s[caller_kind] = max(newest_s, transaction.started_s)

    def _count(self, caller_kind: str, counter: str, change: int = 1) -> None:
        self.counts.setdefault(caller_kind, Counter())[counter] += change
