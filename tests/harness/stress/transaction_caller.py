"""A caller that makes transactions and reads on a few settings, and records them in a journal.

The same calls are made through `Client`, `AsyncClient` and an embedded `ControlPlane`.
"""

from __future__ import annotations

import random
import threading
import time
import traceback
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import Any, Final, Literal

from heroctl_core import Cluster, Setting
from heroctl_core.client.wire import new_request_id
from heroctl_core.errors import CommandRejected, NodeFault, NotApplied, OutcomeUnknown, Unreachable

from .serializability import ABSENT, Outcome, Read, RowVersion, Transaction
from .transaction_journal import JournalWriter

PREFIX: Final = "serial/"
ROWS: Final = tuple(f"{PREFIX}row-{number}" for number in range(8))
UNAVAILABLE_ERRORS: Final = (NotApplied, Unreachable, OutcomeUnknown, NodeFault)
_MISSING_ROW: Final = PREFIX + "missing"  # Nothing writes this row.
# Only rejected transactions write these rows. They lengthen the time until the rollback.
_PADDING_ROWS: Final = tuple(f"{PREFIX}padding-{number}" for number in range(24))
_TIMEOUTS_S: Final = (1.0, 3.0, 8.0)  # The short ones end with unknown outcomes during faults.
_PACE_S: Final = 0.15  # The mean pause between the steps of a caller.
_STALE_SHARE: Final = 0.25
_RETRY_SHARE: Final = 0.5  # The share of unknown outcomes that are retried with their request id.


class TransactionCaller:
    """One sequence of calls. Every value that it writes is the id of the transaction."""

    def __init__(self, cluster: Cluster, journal: JournalWriter, rng: random.Random) -> None:
        self._cluster = cluster
        self._journal = journal
        self._rng = rng

    def run(self, stopped: threading.Event) -> None:
        """Take random steps while the journal is open, until `stopped` is set."""
        steps = (self._update_after_gets, self._update_after_list, self.write_and_fail)
        try:
            while not stopped.wait(self._rng.uniform(0, 2 * _PACE_S)):
                with self._journal.enter_gate() as is_open, suppress(*UNAVAILABLE_ERRORS):
                    if is_open:
                        self._rng.choice(steps)()
        except Exception:  # noqa: BLE001 - a bug must fail the whole run
            self._journal.record_failure(traceback.format_exc())

    def create_rows(self) -> bool:
        """Try to create all rows in one transaction, and return whether they exist."""
        self._write_if_unchanged(ROWS, dict.fromkeys(ROWS, ABSENT.revision))
        return ABSENT not in self.list_rows().values()

    def list_rows(self, *, is_stale: bool = False) -> Mapping[str, RowVersion]:
        """Read all rows at once."""
        settings = self._limit_time().settings
        started_s = time.monotonic()
        found = settings.list(PREFIX, consistency=_get_consistency(is_stale))
        rows = dict.fromkeys(ROWS, ABSENT) | {row.name: to_row_version(row) for row in found}
        self._record_read(rows, started_s, is_stale)
        return rows

    def write_and_fail(self) -> None:
        """Send a transaction that changes every row before its last part has it rejected."""
        settings = self._cluster.settings
        deleted = self._rng.choice(ROWS)
        written = [row for row in (*ROWS, *_PADDING_ROWS) if row != deleted]
        transaction = self._build_transaction(written, {_MISSING_ROW: 1})
        parts = [
            settings.delete_command(deleted),
            *(settings.put_command(row, transaction.id) for row in written),
            settings.expectation(_MISSING_ROW, 1),
        ]
        self._send(transaction, parts)

    def _update_after_gets(self) -> None:
        """Read three rows, and write two of them if none has changed."""
        rows = self._rng.sample(ROWS, 3)
        expected = {row: self._get_row(row).revision for row in rows}
        self._write_if_unchanged(rows[:2], expected)

    def _update_after_list(self) -> None:
        """Read all rows, and write some of four if none of the four has changed."""
        versions = self.list_rows(is_stale=self._rng.random() < _STALE_SHARE)
        rows = self._rng.sample(ROWS, 4)
        expected = {row: versions[row].revision for row in rows}
        self._write_if_unchanged(rows[: self._rng.randint(1, 3)], expected)

    def _get_row(self, row: str) -> RowVersion:
        is_stale = self._rng.random() < _STALE_SHARE
        settings = self._limit_time().settings
        started_s = time.monotonic()
        found = settings.get(row, default=None, consistency=_get_consistency(is_stale))
        version = to_row_version(found)
        self._record_read({row: version}, started_s, is_stale)
        return version

    def _record_read(self, rows: dict[str, RowVersion], started_s: float, is_stale: bool) -> None:
        read = Read(self._journal.create_id(), rows, started_s, time.monotonic(), is_stale)
        self._journal.record(read)

    def _write_if_unchanged(self, written: Sequence[str], expected: Mapping[str, int]) -> None:
        settings = self._cluster.settings
        transaction = self._build_transaction(written, expected)
        parts = [
            *(settings.put_command(row, transaction.id, expect=expected[row]) for row in written),
            *(settings.expectation(row, expected[row]) for row in expected if row not in written),
        ]
        self._send(transaction, parts)

    def _build_transaction(self, writes: Sequence[str], expected: Mapping[str, int]) -> Transaction:
        return Transaction(self._journal.create_id(), expected, writes, time.monotonic())

    def _send(self, transaction: Transaction, parts: Sequence[Any]) -> None:
        self._journal.record(transaction)
        request_id = new_request_id()
        result = self._attempt(transaction, parts, request_id)
        if result.outcome is Outcome.UNKNOWN and self._rng.random() < _RETRY_SHARE:
            result = self._attempt(transaction, parts, request_id)
            if result.outcome is Outcome.NOT_APPLIED:
                result = transaction  # That says nothing about the first attempt.
        self._journal.record(result)

    def _attempt(
        self, transaction: Transaction, parts: Iterable[Any], request_id: bytes
    ) -> Transaction:
        """Send the transaction once, and return it with what that attempt revealed."""
        revision = None
        try:
            revision = self._limit_time().transaction(parts, request_id=request_id).revision
            outcome = Outcome.COMMITTED
        except (NotApplied, Unreachable):
            outcome = Outcome.NOT_APPLIED
        except (OutcomeUnknown, NodeFault):
            return transaction
        except CommandRejected as error:
            if error.reason == "request_expired":
                return transaction
            if error.reason != "conflict":
                raise
            outcome = Outcome.REJECTED
        return replace(transaction, ended_s=time.monotonic(), outcome=outcome, revision=revision)

    def _limit_time(self) -> Cluster:
        return self._cluster.within(self._rng.choice(_TIMEOUTS_S))


def to_row_version(row: Setting | None) -> RowVersion:
    """Return the version that a read of one row has found."""
    return ABSENT if row is None else RowVersion(row.revision, row.value)


def _get_consistency(is_stale: bool) -> Literal["stale", "linearizable"]:
    return "stale" if is_stale else "linearizable"
