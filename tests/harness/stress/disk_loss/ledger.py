"""Choose the writes of one node, record their outcomes, and find those that a recovery has lost."""

from __future__ import annotations

import itertools
import threading
import uuid
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Final

from .operations import Operation, Outcome

_RACE_SHARE: Final = 0.3
_CHANGE_SHARE: Final = 0.6  # Of the other writes, these change a row instead of creating one.
_DELETION_SHARE: Final = 0.5  # Of those changes.


@dataclass(eq=False, slots=True)
class RecordedWrite:
    """A write that was sent through `path` to the node's start with the number `start`."""

    path: str
    start: int
    operation: Operation
    outcome: Outcome = Outcome.UNKNOWN

    @property
    def is_acknowledged(self) -> bool:
        return self.outcome is not Outcome.UNKNOWN

    @property
    def kind(self) -> str:
        """Either `put`, `deletion` or `refusal`."""
        if self.outcome is Outcome.EXISTS:
            return "refusal"
        return "deletion" if self.operation.value is None else "put"


@dataclass(slots=True)
class _Row:
    """The writes of one key. They follow each other, unless they race to create the row."""

    is_raced: bool
    writes: list[RecordedWrite] = field(default_factory=list)


def find_lost_in_sequence(
    writes: Sequence[RecordedWrite], value: int | None
) -> list[RecordedWrite]:
    """Return the acknowledged writes that follow the one which has left `value`."""
    later = itertools.takewhile(lambda write: write.operation.value != value, reversed(writes))
    return [write for write in later if write.is_acknowledged]


def find_lost_in_race(writes: Sequence[RecordedWrite], value: int | None) -> list[RecordedWrite]:
    """Return the creations whose answer contradicts `value`. A refusal promises another's value."""
    values = {write.operation.value for write in writes}

    def is_kept(write: RecordedWrite) -> bool:
        if write.outcome is Outcome.APPLIED:
            return value == write.operation.value
        return value in values and value != write.operation.value

    return [write for write in writes if write.is_acknowledged and not is_kept(write)]


class Ledger:
    """Every write to one node, over all its starts. Thread-safe.

    Until the rows of a start have been checked, it gets only writes of new rows, so that no write
    hides a loss. A row is never written again after a write with an unknown outcome.

    Attributes:
        acknowledged: The number of acknowledged writes, by path and kind.
        lost: The acknowledged writes that a check has missed.
    """

    def __init__(self, rng: Random) -> None:
        self.acknowledged = Counter[tuple[str, str]]()
        self.lost = set[RecordedWrite]()
        self._rng = rng
        self._lock = threading.Lock()
        self._numbers = itertools.count(1)
        self._rows: dict[tuple[str, str], _Row] = {}
        self._changeable_keys: dict[str, list[str]] = {}  # By table.
        self._raced_keys: dict[tuple[str, int], str] = {}  # By table and start.
        self._checked_start = 0
        self._acknowledging_start = 0

    def begin_write(self, path: str, table: str, start: int) -> RecordedWrite:
        """Choose the next write, and record it with an unknown outcome."""
        with self._lock:
            number = next(self._numbers)
            key = f"row-{number}"
            value: int | None = number
            changeable = self._changeable_keys.setdefault(table, [])
            may_change = bool(changeable) and start == self._checked_start
            if is_raced := self._rng.random() < _RACE_SHARE:
                # All writers try the same key until one has an answer. Most refusals therefore
                # concern a write that is not acknowledged yet.
                key = self._raced_keys.setdefault((table, start), key)
            elif may_change and self._rng.random() < _CHANGE_SHARE:
                key = changeable.pop(self._rng.randrange(len(changeable)))
                value = None if self._rng.random() < _DELETION_SHARE else number
            row = self._rows.setdefault((table, key), _Row(is_raced))
            is_creation = is_raced or not row.writes
            operation = Operation(table, key, value, is_creation, str(uuid.uuid4()))
            row.writes.append(write := RecordedWrite(path, start, operation))
            return write

    def record_answer(self, write: RecordedWrite, outcome: Outcome) -> None:
        """Record that the node has applied or refused a write."""
        table = write.operation.table
        key = write.operation.key
        with self._lock:
            is_raced = self._rows[table, key].is_raced
            assert is_raced or outcome is Outcome.APPLIED, f"refused without a rival: {write}"
            write.outcome = outcome
            self.acknowledged[write.path, write.kind] += 1
            self._acknowledging_start = write.start
            if self._raced_keys.get((table, write.start)) == key:
                del self._raced_keys[table, write.start]
            if not is_raced and write.operation.value is not None:
                self._changeable_keys[table].append(key)

    def has_acknowledged(self, start: int) -> bool:
        """Check whether this start of the node has acknowledged a write."""
        return self._acknowledging_start == start

    def has_served(self, start: int) -> bool:
        """Check whether this start of the node has answered a read or a write."""
        return start in (self._checked_start, self._acknowledging_start)

    def list_acknowledging_paths(self) -> set[str]:
        """Return the paths through which a write has been acknowledged."""
        with self._lock:
            return {path for path, _ in self.acknowledged}

    def check_rows(self, start: int, found: Mapping[tuple[str, str], int]) -> list[RecordedWrite]:
        """Compare the rows of a start with all earlier writes, and return the newly lost ones."""
        newly_lost = []
        with self._lock:
            for (table, key), row in self._rows.items():
                if row.writes[0].start == start:
                    continue
                find_lost = find_lost_in_race if row.is_raced else find_lost_in_sequence
                lost = find_lost(row.writes, found.get((table, key)))
                newly_lost += [write for write in lost if write not in self.lost]
                if lost and key in self._changeable_keys[table]:
                    self._changeable_keys[table].remove(key)
            self.lost.update(newly_lost)
            self._checked_start = start
        return newly_lost
