"""Storing and reading backup records."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.errors import CommandRejected
from heroctl_core.services.access_control.authorization import Actor
from heroctl_core.services.backup_records.backup_records import (
    Archive,
    Copy,
    CopyState,
    RestoreTest,
    Run,
    RunState,
    Verdict,
    parse_run,
    to_json,
)
from heroctl_core.services.backup_records.declarations import RESTORE_TESTS
from heroctl_core.services.catalogue import Catalogue

RUN = Run(scheduled_ms=5, started_ms=6, node="n1", member="m1")
ARCHIVE = Archive(
    "heroctl-a", "c1", 1, 2, 3, 4, "ab", copies={"local@n1": Copy(CopyState.OK, 5, verified_ms=6)}
)


def test_runs_and_archives_round_trip_newest_first(catalogue: Catalogue) -> None:
    """Runs are ordered by when they were recorded, regardless of the clocks."""
    backups = catalogue.backups
    later = replace(RUN, scheduled_ms=7, by_hand=True, state=RunState.FAILED, error="disk full")
    by_a_clock_behind = replace(RUN, scheduled_ms=3)
    for run in (RUN, later, by_a_clock_behind):
        backups._put_run(run)
    backups._change_archive(ARCHIVE.name, lambda _: ARCHIVE)
    assert backups.runs() == [by_a_clock_behind, later, RUN]
    assert backups.archives() == [ARCHIVE]


@pytest.mark.parametrize("revisions", [(9, 10), (10, 9)])
def test_archives_of_one_second_are_ordered_by_revision(
    catalogue: Catalogue, revisions: tuple[int, int]
) -> None:
    first = replace(ARCHIVE, revision=revisions[0])
    second = replace(ARCHIVE, name="heroctl-b", revision=revisions[1])
    catalogue.backups._change_archive(first.name, lambda _: first)
    catalogue.backups._change_archive(second.name, lambda _: second)
    assert [archive.revision for archive in catalogue.backups.archives()] == [10, 9]


def test_restore_tests_are_listed_newest_first(catalogue: Catalogue) -> None:
    passed = RestoreTest(5, 6, Verdict.PASSED, "a")
    failed = RestoreTest(7, 8, Verdict.FAILED, "b", "3 jobs are missing")
    catalogue.backups._change(RESTORE_TESTS.prefix + passed.name, lambda _: passed)
    catalogue.backups._change(RESTORE_TESTS.prefix + failed.name, lambda _: failed)
    assert catalogue.backups.restore_tests() == [failed, passed]


def test_unchanged_records_are_served_from_the_cache(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Alerts and metrics need the records even while the engine hangs."""
    catalogue.backups._put_run(RUN)
    assert catalogue.backups.runs() == [RUN]
    with monkeypatch.context() as hangs:
        hangs.setattr(catalogue.reader, "view", lambda _: pytest.fail("asked the engine"))
        assert catalogue.backups.runs() == [RUN]
    later = replace(RUN, scheduled_ms=7)
    catalogue.backups._put_run(later)
    assert catalogue.backups.runs() == [later, RUN]


def test_put_run_rejects_a_concurrent_change(catalogue: Catalogue) -> None:
    backups = catalogue.backups
    backups._put_run(RUN)
    with pytest.raises(CommandRejected, match="was changed concurrently"):
        backups._put_run(RUN)
    given_up = replace(RUN, state=RunState.ABANDONED)
    backups._put_run(given_up, RUN)
    with pytest.raises(CommandRejected, match="was changed concurrently"):
        backups._put_run(replace(RUN, state=RunState.DONE), RUN)
    assert backups.runs() == [given_up]


def test_change_archive_retries_after_a_concurrent_write(catalogue: Catalogue) -> None:
    """Two nodes that store copies of one archive must not overwrite each other's state."""
    backups = catalogue.backups
    backups._change_archive(ARCHIVE.name, lambda _: ARCHIVE)
    calls = 0

    def add_copy(name: str, archive: Archive | None) -> Archive:
        assert archive is not None
        return replace(archive, copies={**archive.copies, name: Copy(CopyState.PENDING, 9)})

    def add_copy_with_a_race(archive: Archive | None) -> Archive:
        nonlocal calls
        calls += 1
        if calls == 1:
            backups._change_archive(ARCHIVE.name, lambda found: add_copy("s3-1", found))
        return add_copy("s3-2", archive)

    backups._change_archive(ARCHIVE.name, add_copy_with_a_race)
    assert calls == 2
    assert set(backups.archives()[0].copies) == {"local@n1", "s3-1", "s3-2"}
    backups._change_archive(ARCHIVE.name, lambda _: None)
    backups._change_archive(ARCHIVE.name, lambda _: None)
    assert backups.archives() == []


def test_unknown_record_fields_are_ignored() -> None:
    assert parse_run({**to_json(RUN), "weather": "fine"}) == RUN


def test_writing_a_record_requires_backup_write_permission(catalogue: Catalogue) -> None:
    with pytest.raises(CommandRejected, match="may not write backup run/"):
        catalogue.backups._put_run(RUN, actor=Actor("ci"))
