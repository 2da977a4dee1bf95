"""Tests for which copies count toward the 3-2-1 rule."""

from __future__ import annotations

import pytest

from heroctl_core.backup.inventory.destination_contents import (
    CopyRedundancy,
    describe_destinations,
    evaluate_3_2_1_rule,
    merge_rewrapped_records,
)
from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.config.model import Storage
from heroctl_core.services.backup_records.backup_records import Archive, Copy, CopyState

NEAR = Storage("s3", "near")
FAR = Storage("s3", "far", offsite=True)
OK = CopyState.OK
MISSING = CopyState.MISSING


def coverage(*storages: Storage, stale: bool = False, **states: CopyState) -> CopyRedundancy:
    """Return the redundancy of an archive with one local copy and copies in `states`."""
    known = {"local@n1": OK, **states}
    copies = {name: Copy(state, 0) for name, state in known.items()}
    archive = Archive("a.tar.gz", "a1" * 16, 1, 41, 0, 1000, "0" * 64, stale=stale, copies=copies)
    return evaluate_3_2_1_rule(archive, describe_destinations(storages))


def test_local_near_and_offsite_copies_satisfy_the_rule() -> None:
    found = coverage(NEAR, FAR, near=OK, far=OK)
    assert found.copies == {"local@n1": "ok", "near": "ok", "far": "ok"}
    assert found.lacks == ()


@pytest.mark.parametrize("state", [s for s in CopyState if s is not OK])
def test_only_a_verified_copy_counts(state: CopyState) -> None:
    found = coverage(NEAR, FAR, near=OK, far=state)
    assert found.copies["far"] == state
    assert found.lacks == ("2 of 3 copies", "no copy offsite")


def test_destination_without_a_record_is_missing_its_copy() -> None:
    assert coverage(NEAR, FAR, near=OK).copies["far"] == "missing"


def test_rewrapped_copies_count_for_the_same_snapshot() -> None:

    def archive(revision: int, sha256: str, **states: CopyState) -> Archive:
        name = build_archive_name("prod", "a1" * 16, 1, revision, 0, sha256)
        copies = {place: Copy(state, 0) for place, state in states.items()}
        return Archive(name, "a1" * 16, 1, revision, 0, 1000, sha256, copies=copies)

    renamed = archive(41, "b" * 64, near=OK, far=OK)
    before = archive(41, "a" * 64, **{"local@n1": OK}, far=MISSING)
    [newest, other] = merge_rewrapped_records([renamed, before, archive(40, "c" * 64, near=OK)])
    assert newest.name == renamed.name and other.revision == 40
    assert evaluate_3_2_1_rule(newest, describe_destinations([NEAR, FAR])).lacks == ()


def test_stale_snapshot_counts_nowhere() -> None:
    """It was saved without a quorum and may lack later writes."""
    found = coverage(NEAR, FAR, stale=True, near=OK, far=MISSING)
    assert found.copies == {"local@n1": "stale", "near": "stale", "far": "missing"}
    assert found.lacks == ("0 of 3 copies", "0 media of 2", "no copy offsite")


def test_two_local_directories_are_one_medium_by_default() -> None:
    disk = Storage("local", "usb", offsite=True)
    tape = Storage("local", "usb", offsite=True, medium="tape")
    second = Storage("local", "nas")
    assert coverage(disk, second, usb=OK, nas=OK).lacks == ("1 medium of 2",)
    assert coverage(tape, second, usb=OK, nas=OK).lacks == ()


def test_removed_destination_does_not_count() -> None:
    found = coverage(NEAR, near=OK, far=OK)
    assert "far" not in found.copies
    assert found.lacks == ("2 of 3 copies", "no copy offsite")
