"""The error of a check and that of an upload share a field, and must not be confused."""

from heroctl_core.services.backup_records.backup_records import Archive, Copy, CopyState
from heroctl_core.services.backup_records.failed_checks import (
    FailedCheck,
    find_failed_checks,
    has_upload_error,
    plan_marks,
)

MARKED = Copy(CopyState.OK, 1000, error="denied", failing_ms=5000)
PENDING = Copy(CopyState.PENDING, 6000, error="full", failing_ms=6000)


def build_archive(name, copy):
    return Archive(name, "id", 1, 1, 1, 1000, "00", copies={"far": copy})


def test_failed_check_is_not_a_failed_upload():
    assert has_upload_error(PENDING)
    assert not has_upload_error(MARKED)


def test_failure_keeps_its_start_and_its_error_while_a_newer_upload_fails():
    archives = [build_archive("new", PENDING), build_archive("old", MARKED)]
    assert find_failed_checks(archives) == {"far": FailedCheck("denied", 5000)}
    assert plan_marks(archives, "far", "denied", 9000) == {}


def test_destination_without_a_stored_snapshot_is_not_marked():
    assert plan_marks([build_archive("new", PENDING)], "far", "denied", 9000) == {}
