"""Check whether a history of transactions and reads is strictly serializable.

No search is needed, because the revisions propose the serial order. The committed transactions run
in revision order, and each read or rejection takes the earliest place between them that its result
and real time allow. A history passes only if that order explains every result, so wrong revisions
cannot make it pass.

A transaction whose outcome is unknown counts as committed if a read shows it, and otherwise as not
applied. A correct history therefore passes if no such transaction can be overwritten unseen: each
write must expect a revision that a recorded read returned, and the last read must cover all rows.
"""

from __future__ import annotations

import heapq
import math
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple


class Outcome(StrEnum):
    """What a caller learned about its transaction."""

    COMMITTED = "committed"
    REJECTED = "rejected"  # One of its expectations failed.
    NOT_APPLIED = "not applied"
    UNKNOWN = "unknown"


class RowVersion(NamedTuple):
    """A row's revision, and its value, which is the id of the transaction that wrote it."""

    revision: int
    writer: str


ABSENT: Final = RowVersion(0, "")


@dataclass(frozen=True, slots=True)
class Transaction:
    """An attempt to write `id` to the rows `writes`, if the `expected` revisions are current."""

    id: str
    expected: Mapping[str, int]
    writes: Sequence[str]
    started_s: float
    ended_s: float = math.inf
    outcome: Outcome = Outcome.UNKNOWN
    revision: int | None = None  # Set if it was acknowledged.


@dataclass(frozen=True, slots=True)
class Read:
    """A get or a list. A stale one may show any earlier state, but only a committed one."""

    id: str
    rows: Mapping[str, RowVersion]
    started_s: float
    ended_s: float
    is_stale: bool = False


@dataclass(frozen=True, slots=True)
class Anomaly:
    """A result that no serial order explains."""

    kind: str
    description: str

    def __str__(self) -> str:
        return f"{self.kind}: {self.description}"


def find_anomalies(history: Iterable[Transaction | Read]) -> list[Anomaly]:
    """Return the anomalies in a history of initially absent rows, in O(n log n) time."""
    operations = sorted(history, key=lambda operation: operation.started_s)
    order = _SerialOrder(operations)
    return [*order.check_read_values(), *order.check_commits(), *order.check_real_time()]


class _SerialOrder:
    """The committed transactions in revision order. A place is the state after some revision."""

    def __init__(self, operations: Sequence[Transaction | Read]) -> None:
        """`operations` are ordered by their start."""
        self._operations = operations
        self._reads = [each for each in operations if isinstance(each, Read)]
        self._transactions = {each.id: each for each in operations if isinstance(each, Transaction)}
        self._revisions = self._find_commit_revisions()
        self._row_revisions: dict[str, list[int]] = defaultdict(lambda: [ABSENT.revision])
        for writer, revision in sorted(self._revisions.items(), key=lambda item: item[1]):
            for row in self._transactions[writer].writes:
                self._row_revisions[row].append(revision)

    def _find_commit_revisions(self) -> dict[str, int]:
        """Return the revision of each transaction that was acknowledged, or unknown and read."""
        transactions = self._transactions.values()
        revisions = {each.id: each.revision for each in transactions if each.revision is not None}
        unknown = {each.id for each in transactions if each.outcome is Outcome.UNKNOWN}
        for read in self._reads:
            for version in read.rows.values():
                if version.writer in unknown:
                    revisions.setdefault(version.writer, version.revision)
        return revisions

    def check_read_values(self) -> Iterator[Anomaly]:
        """Check that each read shows committed rows that were current at the same time."""
        for read in self._reads:
            if anomaly := self._find_uncommitted_value(read):
                yield anomaly
            elif _get_newest_revision(read) >= self._find_end_of_validity(read):
                yield Anomaly("fractured read", f"these rows were never current together: {read}")

    def _find_uncommitted_value(self, read: Read) -> Anomaly | None:
        for row, version in read.rows.items():
            if version == ABSENT:
                continue
            writer = self._transactions.get(version.writer)
            if writer is not None and writer.id not in self._revisions:
                return Anomaly("aborted read", f"{writer.id} was {writer.outcome}: {read}")
            if writer is None or row not in writer.writes:
                return Anomaly("unwritten value", f"no transaction wrote this to {row}: {read}")
            if version.revision != (revision := self._revisions[writer.id]):
                return Anomaly("wrong revision", f"{writer.id} committed at {revision}: {read}")
        return None

    def check_commits(self) -> Iterator[Anomaly]:
        """Check that each commit has its own revision, at which its expectations held."""
        writers: dict[int, str] = {}
        for writer, revision in self._revisions.items():
            transaction = self._transactions[writer]
            if (other := writers.setdefault(revision, writer)) != writer:
                yield Anomaly("reused revision", f"{other} and {writer} committed at {revision}")
            for row, expected in transaction.expected.items():
                if (actual := self._get_row_revision(row, revision - 1)) != expected:
                    kind = "lost update" if row in transaction.writes else "write skew"
                    yield Anomaly(kind, f"{row} was at revision {actual} before {transaction}")

    def check_real_time(self) -> Iterator[Anomaly]:
        """Check that each operation has a place after all that ended before it started."""
        running: list[tuple[float, float]] = []  # The end and the place of each operation.
        known = 0.0  # The latest place of the operations that have ended.
        for operation in self._operations:
            while running and running[0][0] < operation.started_s:
                known = max(known, heapq.heappop(running)[1])
            place = self._find_place(operation, known)
            if isinstance(place, Anomaly):
                yield place
            elif place is not None:
                heapq.heappush(running, (operation.ended_s, place))

    def _find_place(self, operation: Transaction | Read, known: float) -> float | Anomaly | None:
        """Return the earliest place from `known` on, or None if the operation needs no place."""
        if isinstance(operation, Read):
            return self._place_read(operation, known)
        if operation.outcome is Outcome.REJECTED:
            return self._place_rejection(operation, known)
        revision = self._revisions.get(operation.id)
        if revision is not None and revision <= known:
            description = f"{operation} committed at {revision}, but started after {known:.0f}"
            return Anomaly("real-time violation", description)
        return revision

    def _place_read(self, read: Read, known: float) -> float | Anomaly | None:
        if self._find_uncommitted_value(read):
            return None  # It is already reported, and its revisions would implicate other calls.
        if not read.is_stale and (overwritten := self._find_end_of_validity(read)) <= known:
            description = f"{read} lacks revision {overwritten}, but started after {known:.0f}"
            return Anomaly("missed write", description)
        return _get_newest_revision(read)

    def _place_rejection(self, transaction: Transaction, known: float) -> float | Anomaly:
        expected = transaction.expected.items()
        if any(self._get_row_revision(row, known) != revision for row, revision in expected):
            return known
        changes = (self._find_next_revision(row, known) for row in transaction.expected)
        place = min(changes, default=math.inf)
        if place == math.inf:
            return Anomaly("rejection without a cause", f"all expectations held: {transaction}")
        return place

    def _find_end_of_validity(self, read: Read) -> float:
        """Return the first revision that overwrote one of the rows that were read."""
        rows = read.rows.items()
        changes = (self._find_next_revision(row, version.revision) for row, version in rows)
        return min(changes, default=math.inf)

    def _get_row_revision(self, row: str, place: float) -> int:
        revisions = self._row_revisions[row]
        return revisions[bisect_right(revisions, place) - 1]

    def _find_next_revision(self, row: str, place: float) -> float:
        revisions = self._row_revisions[row]
        index = bisect_right(revisions, place)
        return revisions[index] if index < len(revisions) else math.inf


def _get_newest_revision(read: Read) -> int:
    return max((version.revision for version in read.rows.values()), default=0)
