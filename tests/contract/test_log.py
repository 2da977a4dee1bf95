"""The Raft log contract, which the durable log and the simulator's log both fulfill."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Protocol

import pytest

from heroctl_core.raft.log.entry_log import DumpRef, RaftLog
from heroctl_core.raft.log.replay import LogState
from tests.harness.in_memory.memory_log import MemoryLog

ANCHOR = b"\x01"


class Subject(Protocol):
    """A log, and a way to simulate a power cut."""

    log: RaftLog | MemoryLog

    def crash(self) -> None: ...


class DurableSubject:
    """A log on disk. A crash copies its directory, which lacks all unsynced data."""

    def __init__(self, directory: Path, dump: DumpRef | None = None) -> None:
        self._folder = directory / "log-0"
        self._count = 0
        self.log: RaftLog = RaftLog.create(self._folder, dump=dump, segment_bytes=8192)

    def crash(self) -> None:
        self._count += 1
        copy = self._folder.parent / f"log-{self._count}"
        self.log._disk.wait_for_deletion()
        shutil.copytree(self._folder, copy)
        self.log.close()
        self._folder = copy
        self.log = RaftLog.open(copy, segment_bytes=8192)


class MemorySubject:
    def __init__(self, _folder: Path, dump: DumpRef | None = None) -> None:
        self.log: MemoryLog = MemoryLog.create(dump=dump)

    def crash(self) -> None:
        self.log = self.log.crash()


Make = Callable[..., DurableSubject | MemorySubject]


@pytest.fixture(params=[DurableSubject, MemorySubject], ids=["durable", "memory"])
def make(request: pytest.FixtureRequest, tmp_path: Path) -> Make:
    def _make(dump: DumpRef | None = None) -> DurableSubject | MemorySubject:
        subject: DurableSubject | MemorySubject = request.param(tmp_path, dump)
        return subject

    return _make


def dump_at(index: int, term: int) -> DumpRef:
    return DumpRef(index, term, f"{index:064x}", f"1-abcd-{index}-{term}.dump")


def fill(log: LogState, first: int, last: int, term: int) -> None:
    for index in range(first, last + 1):
        log.append(b"entry %d of term %d" % (index, term) + bytes(500), index, term)  # type: ignore[attr-defined]


def indexes_and_terms(log: LogState) -> list[tuple[int, int]]:
    return [(index, term) for _, index, term in log.entries]


def test_new_log_contains_only_the_anchor(make: Make) -> None:
    log = make().log
    assert log.entries == [(ANCHOR, 1, 0)]
    assert (log.term, log.vote, log.commit_index, log.dump) == (0, None, 1, None)
    assert (log.synced_index, log.dirty) == (1, False)


def test_log_created_from_a_dump_starts_at_its_index_and_term(make: Make) -> None:
    subject = make(dump_at(2, 1))
    for _ in range(2):
        log = subject.log
        assert log.entries == [(ANCHOR, 2, 1)]
        assert (log.term, log.commit_index, log.dump) == (1, 2, dump_at(2, 1))
        subject.crash()


def test_only_synced_entries_survive_a_crash(make: Make) -> None:
    subject = make()
    fill(subject.log, 2, 30, 1)
    assert (subject.log.dirty, subject.log.synced_index) == (True, 1)
    subject.log.sync()
    assert (subject.log.dirty, subject.log.synced_index) == (False, 30)
    fill(subject.log, 31, 35, 2)
    entries = subject.log.entries[:30]
    subject.crash()
    assert subject.log.entries == entries
    assert subject.log.synced_index == 30


def test_truncation_is_durable_only_after_sync(make: Make) -> None:
    subject = make()
    fill(subject.log, 2, 30, 1)
    subject.log.sync()
    subject.log.truncate_from(11)
    assert (subject.log.dirty, subject.log.synced_index) == (True, 10)
    fill(subject.log, 11, 15, 3)
    subject.log.sync()
    entries = list(subject.log.entries)
    subject.log.truncate_from(5)
    subject.crash()
    assert subject.log.entries == entries
    assert indexes_and_terms(subject.log)[-6:] == [(10, 1), *((i, 3) for i in range(11, 16))]


def test_entries_truncated_before_sync_leave_no_trace(make: Make) -> None:
    subject = make()
    fill(subject.log, 2, 9, 1)
    subject.log.truncate_from(4)
    fill(subject.log, 4, 5, 2)
    subject.log.sync()
    subject.crash()
    assert indexes_and_terms(subject.log) == [(1, 0), (2, 1), (3, 1), (4, 2), (5, 2)]


def test_truncating_beyond_the_end_does_nothing(make: Make) -> None:
    log = make().log
    log.truncate_from(2)
    assert (log.entries, log.dirty) == ([(ANCHOR, 1, 0)], False)


def test_term_and_vote_are_durable_without_sync(make: Make) -> None:
    subject = make()
    fill(subject.log, 2, 3, 0)
    subject.log.set_term(4, "a" * 32)
    subject.crash()
    assert (subject.log.term, subject.log.vote) == (4, "a" * 32)
    assert subject.log.synced_index == 3
    subject.log.set_term(5, None)
    subject.crash()
    assert (subject.log.term, subject.log.vote) == (5, None)


def test_commit_index_becomes_durable_with_the_next_entries(make: Make) -> None:
    subject = make()
    fill(subject.log, 2, 9, 1)
    subject.log.sync()
    subject.log.set_commit(7)
    assert not subject.log.dirty
    subject.log.sync()
    subject.crash()
    assert subject.log.commit_index == 1
    subject.log.set_commit(8)
    fill(subject.log, 10, 10, 1)
    subject.log.sync()
    subject.crash()
    assert subject.log.commit_index == 8


def test_commit_index_is_clamped_to_the_durable_entries(make: Make) -> None:
    """See defect 11 in docs/internals/pysyncobj.md."""
    subject = make()
    fill(subject.log, 2, 9, 1)
    subject.log.set_commit(100)
    subject.log.sync()
    subject.crash()
    assert subject.log.commit_index == 9
    subject.log.truncate_from(5)
    subject.log.sync()
    subject.crash()
    assert subject.log.commit_index == 4


def test_sync_commit_makes_the_commit_index_durable(make: Make) -> None:
    """A clean shutdown can then record the commit index without a new entry."""
    subject = make()
    fill(subject.log, 2, 9, 1)
    subject.log.sync()
    subject.log.set_commit(9)
    subject.log.sync_commit()
    subject.crash()
    assert subject.log.commit_index == 9


def test_compaction_moves_the_anchor_durably(make: Make) -> None:
    subject = make()
    fill(subject.log, 2, 40, 1)
    fill(subject.log, 41, 60, 2)
    subject.log.sync()
    subject.log.compact(dump_at(50, 2), 45)
    for _ in range(2):
        log = subject.log
        assert log.entries[0] == (ANCHOR, 45, 2)
        assert indexes_and_terms(log)[1:] == [(i, 2) for i in range(46, 61)]
        assert (log.dump, log.commit_index) == (dump_at(50, 2), 50)
        subject.crash()


def test_fully_compacted_log_continues_from_its_anchor(make: Make) -> None:
    subject = make()
    fill(subject.log, 2, 40, 3)
    subject.log.sync()
    subject.log.compact(dump_at(40, 3), 40)
    fill(subject.log, 41, 41, 3)
    subject.log.sync()
    subject.crash()
    assert indexes_and_terms(subject.log) == [(40, 3), (41, 3)]


def test_mixed_compaction_and_truncation_survive_a_crash(make: Make) -> None:
    subject = make()
    fill(subject.log, 2, 40, 1)
    subject.log.sync()
    subject.log.compact(dump_at(20, 1), 10)
    subject.log.truncate_from(30)
    fill(subject.log, 30, 70, 2)
    subject.log.sync()
    subject.log.compact(dump_at(65, 2), 60)
    fill(subject.log, 71, 90, 4)
    subject.log.sync()
    entries = list(subject.log.entries)
    subject.crash()
    assert subject.log.entries == entries
    assert indexes_and_terms(subject.log)[0] == (60, 2)


def test_installed_dump_replaces_the_whole_log(make: Make) -> None:
    subject = make()
    fill(subject.log, 2, 40, 1)
    subject.log.sync()
    fill(subject.log, 41, 45, 1)
    subject.log.install(dump_at(500, 7))
    for _ in range(2):
        log = subject.log
        assert log.entries == [(ANCHOR, 500, 7)]
        assert (log.dump, log.commit_index, log.synced_index) == (dump_at(500, 7), 500, 500)
        assert not log.dirty
        subject.crash()
    fill(subject.log, 501, 560, 8)
    subject.log.sync()
    subject.crash()
    assert indexes_and_terms(subject.log)[:2] == [(500, 7), (501, 8)]


def test_entries_list_is_mutated_in_place(make: Make) -> None:
    log = make().log
    entries = log.entries
    fill(log, 2, 40, 1)
    log.truncate_from(30)
    log.compact(dump_at(20, 1), 20)
    log.install(dump_at(500, 7))
    assert log.entries is entries


def test_invalid_operation_raises_and_changes_nothing(make: Make) -> None:
    log = make().log
    fill(log, 2, 9, 5)
    log.set_term(6, None)
    for wrong in (
        lambda: log.append(b"", 11, 6),
        lambda: log.append(b"", 9, 6),
        lambda: log.append(b"", 10, 4),
        lambda: log.truncate_from(1),
        lambda: log.set_term(5, None),
        lambda: log.compact(dump_at(10, 5), 9),
        lambda: log.compact(dump_at(8, 5), 9),
        lambda: log.compact(dump_at(8, 5), 0),
    ):
        with pytest.raises(ValueError, match=r"\d"):
            wrong()
    assert indexes_and_terms(log) == [(1, 0), *((i, 5) for i in range(2, 10))]
    assert (log.term, log.dirty) == (6, False)
