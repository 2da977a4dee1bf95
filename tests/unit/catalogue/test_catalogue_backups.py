"""The records of backups as values, over the in-memory replicator."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.catalogue.access_control.authorization import Actor
from heroctl_core.catalogue.backup_records import (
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
from heroctl_core.catalogue.backups import TEST_PREFIX
from heroctl_core.catalogue.catalogue import Catalogue
from heroctl_core.errors import CommandRejected

RUN = Run(scheduled_ms=5, started_ms=6, node="n1", member="m1")
ARCHIVE = Archive(
    "heroctl-a", "c1", 1, 2, 3, 4, "ab", copies={"local@n1": Copy(CopyState.OK, 5, verified_ms=6)}
)


def test_records_come_back_as_they_were(catalogue: Catalogue) -> None:
    """Runs and archives, the newest first; of runs that is the last that began, whatever the clocks
    said."""
    backups = catalogue.backups
    later = replace(RUN, scheduled_ms=7, by_hand=True, state=RunState.FAILED, error="disk full")
    by_a_clock_behind = replace(RUN, scheduled_ms=3)
    for run in (RUN, later, by_a_clock_behind):
        backups.put_run(run)
    backups.change_archive(ARCHIVE.name, lambda _: ARCHIVE)
    assert backups.runs() == [by_a_clock_behind, later, RUN]
    assert backups.archives() == [ARCHIVE]


def test_restore_tests_are_records_too(catalogue: Catalogue) -> None:
    """The newest first."""
    passed = RestoreTest(5, 6, Verdict.PASSED, "a")
    failed = RestoreTest(7, 8, Verdict.FAILED, "b", "3 jobs are missing")
    catalogue.backups.change(TEST_PREFIX + passed.name, lambda _: passed)
    catalogue.backups.change(TEST_PREFIX + failed.name, lambda _: failed)
    assert catalogue.backups.restore_tests() == [failed, passed]


def test_what_has_not_changed_is_not_read_again(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Alerts and metrics have the records also while the engine hangs."""
    catalogue.backups.put_run(RUN)
    assert catalogue.backups.runs() == [RUN]
    with monkeypatch.context() as hangs:
        hangs.setattr(catalogue.reader, "view", lambda _: pytest.fail("asked the engine"))
        assert catalogue.backups.runs() == [RUN]
    later = replace(RUN, scheduled_ms=7)
    catalogue.backups.put_run(later)
    assert catalogue.backups.runs() == [later, RUN]


def test_a_run_is_begun_once(catalogue: Catalogue) -> None:
    """Whoever saw it as it is not any more is refused."""
    backups = catalogue.backups
    backups.put_run(RUN)
    with pytest.raises(CommandRejected, match="was changed concurrently"):
        backups.put_run(RUN)
    given_up = replace(RUN, state=RunState.ABANDONED)
    backups.put_run(given_up, RUN)
    with pytest.raises(CommandRejected, match="was changed concurrently"):
        backups.put_run(replace(RUN, state=RunState.DONE), RUN)
    assert backups.runs() == [given_up]


def test_a_change_sees_what_others_wrote(catalogue: Catalogue) -> None:
    """Two nodes that store copies of one archive do not lose each other's state."""
    backups = catalogue.backups
    backups.change_archive(ARCHIVE.name, lambda _: ARCHIVE)
    calls = 0

    def add(name: str, archive: Archive | None) -> Archive:
        assert archive is not None
        return replace(archive, copies={**archive.copies, name: Copy(CopyState.PENDING, 9)})

    def beside_another(archive: Archive | None) -> Archive:
        nonlocal calls
        calls += 1
        if calls == 1:
            backups.change_archive(ARCHIVE.name, lambda found: add("s3-1", found))
        return add("s3-2", archive)

    backups.change_archive(ARCHIVE.name, beside_another)
    assert calls == 2
    assert set(backups.archives()[0].copies) == {"local@n1", "s3-1", "s3-2"}
    backups.change_archive(ARCHIVE.name, lambda _: None)
    backups.change_archive(ARCHIVE.name, lambda _: None)
    assert backups.archives() == []


def test_a_record_of_a_newer_release_can_be_read() -> None:
    """What it has more is left out."""
    assert parse_run({**to_json(RUN), "weather": "fine"}) == RUN


def test_rights_are_checked(catalogue: Catalogue) -> None:
    """Nobody without `write backup` writes a record."""
    with pytest.raises(CommandRejected, match="may not write backup run/"):
        catalogue.backups.put_run(RUN, actor=Actor("ci"))
