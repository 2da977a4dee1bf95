"""Tests for the checks of a restore test."""

from __future__ import annotations

import resource
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.base.clock import SystemClock
from heroctl_core.errors import FileFault
from heroctl_core.recovery.restore_tests.checks import verify_restored_state
from heroctl_core.scratch_process import restore_and_verify
from heroctl_core.services.backup_records.backup_records import Check
from heroctl_core.snapshot.archive import write_archive
from heroctl_core.state.acl_commands import DeleteToken, PutToken
from tests.harness.samples import prepared_backups
from tests.harness.samples.prepared_backups import (
    KEY,
    KEYRING,
    SAVED_MS,
    apply,
    build_small_state,
    write_prepared_backup,
)


def test_full_disk_does_not_fail_the_backup(tmp_path: Path) -> None:
    path = write_prepared_backup(tmp_path, build_small_state())
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (500, hard))
    try:
        with pytest.raises(FileFault):
            restore_and_verify(path, [KEY], tmp_path)
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


@pytest.mark.process
def test_state_time_that_is_ahead_passes_the_checks(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_ms = SystemClock().time_ms()
    ahead_ms = now_ms + 365 * 86_400_000
    monkeypatch.setattr(prepared_backups, "SAVED_MS", ahead_ms)
    path = write_prepared_backup(tmp_path, build_small_state(ahead_ms), created_ms=now_ms)
    found = restore_and_verify(path, [KEY], tmp_path)
    assert found.checks and all(check.passed for check in found.checks), found.checks


@pytest.mark.parametrize("name", ["keyring", "jobs", "secrets", "acl", "metrics"])
def test_rows_that_differ_from_their_fingerprint_fail_the_archive_check(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, name: str
) -> None:
    def write_corrupt_archive(path, sections, *arguments):
        sections = [replace(s, fingerprint=1) if s.name == name else s for s in sections]
        write_archive(path, sections, *arguments, is_loaded_next=True)

    monkeypatch.setattr(prepared_backups, "write_archive", write_corrupt_archive)
    path = write_prepared_backup(tmp_path, build_small_state())
    (check,) = restore_and_verify(path, [KEY], tmp_path).checks
    assert (check.name, check.passed) == ("archive", False)
    assert f"section {name}: fingerprint does not match" in check.told


def test_acl_without_an_administrator_token_passes() -> None:
    """Such a cluster is managed through its local sockets."""
    machine = build_small_state()
    for command in (DeleteToken("b2"), DeleteToken("a1"), PutToken("c3", "ci", b"j" * 32, [])):
        apply(machine, command)
    view = machine.view()
    expected = {"acl": (view.count("acl"), view.fingerprint("acl"))}
    assert verify_restored_state(view, expected, KEYRING) == (Check("acl", True, "2 rows"),)


def test_missing_or_differing_rows_fail_the_check() -> None:
    view = build_small_state().view()
    for expected, expected_text in (
        ((2, 0), "restored 1 row, but the archive has 2"),
        ((1, 0), "differ from those"),
    ):
        (found,) = verify_restored_state(view, {"jobs": expected}, KEYRING)
        assert not found.passed
        assert expected_text in found.told


def test_old_metrics_pass() -> None:
    """A cluster that was switched off has recorded none since."""
    view = build_small_state(SAVED_MS - 30 * 3_600_000).view()
    expected = {"metrics": (view.count("metrics"), view.fingerprint("metrics"))}
    assert verify_restored_state(view, expected, KEYRING) == (Check("metrics", True, "1 row"),)
