"""Tests for the journal of transactions, and for the report that scripts/faults makes of it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path

import pytest

from tests.harness.stress.serializability import Anomaly, Outcome, Read, RowVersion, Transaction
from tests.harness.stress.transaction_journal import JournalWriter, TransactionJournal
from tests.harness.stress.transaction_load import CALLER_KINDS, TransactionReport

SENT = Transaction("t1", {"x": 0}, ["x"], 1.0)
COMMITTED = replace(SENT, ended_s=2.0, outcome=Outcome.COMMITTED, revision=5)
COMPLETE = Counter(["committed", "rejected", "gets", "lists", "stale reads"])


@pytest.fixture
def journal(tmp_path: Path) -> TransactionJournal:
    return TransactionJournal(tmp_path / "journal")


@pytest.fixture
def writer(journal: TransactionJournal) -> Iterator[JournalWriter]:
    with closing(JournalWriter(journal.directory, "Client")) as opened:
        yield opened


def test_outcome_is_unknown_until_it_is_recorded(
    journal: TransactionJournal, writer: JournalWriter
) -> None:
    writer.record(SENT)
    journal.refresh()
    assert journal.operations == {"t1": SENT}
    assert journal.committed_s == {}
    read = Read("r1", {"x": RowVersion(5, "t1")}, 3.0, 4.0)
    writer.record(COMMITTED)
    writer.record(read)
    journal.refresh()
    assert journal.operations == {"t1": COMMITTED, "r1": read}
    assert journal.counts == {"Client": Counter(committed=1, gets=1)}
    assert journal.committed_s == {"Client": 1.0}


def test_unfinished_line_is_loaded_once_it_ends(
    journal: TransactionJournal, writer: JournalWriter
) -> None:
    writer.record(SENT)
    (path,) = journal.directory.iterdir()
    line = path.read_bytes()
    path.write_bytes(line[:20])
    journal.refresh()
    assert journal.operations == {}
    path.write_bytes(line)
    journal.refresh()
    assert journal.operations == {"t1": SENT}


def test_closed_journal_is_idle_once_its_callers_have_finished(
    journal: TransactionJournal, writer: JournalWriter
) -> None:
    journal.open_gate()
    with writer.enter_gate() as is_open:
        assert is_open
        journal.close_gate()
        assert not journal.is_idle()
    with writer.enter_gate() as is_open:
        assert not is_open
        assert journal.is_idle()


def test_complete_history_fails_only_with_an_anomaly() -> None:
    counts = dict.fromkeys(CALLER_KINDS, COMPLETE)
    assert TransactionReport(15, counts, []).list_violations() == []
    report = TransactionReport(15, counts, [Anomaly("lost update", "of x")])
    assert report.list_violations() == ["lost update: of x"]
    assert report.format_lines()[-1] == "strictly serializable: no, 1 anomalies (15 operations)"


@pytest.mark.parametrize("kind", ["Client", "AsyncClient", "embedded"])
def test_history_without_a_kind_of_caller_fails(kind: str) -> None:
    counts = {other: COMPLETE for other in CALLER_KINDS if other != kind}
    violations = TransactionReport(10, counts, []).list_violations()
    assert f"{kind} completed too little: 0 committed" in violations


def test_history_without_rejected_transactions_fails() -> None:
    counts = dict.fromkeys(CALLER_KINDS, COMPLETE) | {"embedded": COMPLETE - Counter(["rejected"])}
    violations = TransactionReport(14, counts, []).list_violations()
    assert violations == ["embedded completed too little: 0 rejected"]
