"""Tests for what is reported while the backups at one destination cannot be read."""

from dataclasses import replace

import pytest

from heroctl_core.backup.health.lag import UNREADABLE_BACKUPS, DestinationLag, LagSummary
from heroctl_core.backup.health.protection import (
    confirm_archives,
    derive_protection,
    mark_unknown_copies,
)
from heroctl_core.backup.health.safety import BackupEvidence
from heroctl_core.config.model import Storage
from heroctl_core.services.backup_records.backup_records import Archive, Copy, CopyState, Pruned
from heroctl_core.services.backup_records.damage import Damage, DamageFinding
from heroctl_core.services.backup_records.failed_checks import find_failed_checks

NOW_MS = 1_790_000_000_000
GOOD = Copy(CopyState.OK, 1, 1)
MARKED = replace(GOOD, error="denied", failing_ms=NOW_MS)
ARCHIVES = (
    Archive("r20", "id", 1, 20, NOW_MS - 60_000, 1, "00", copies={"near": MARKED, "far": GOOD}),
    Archive("r10", "id", 1, 10, NOW_MS - 90_000, 1, "00", copies={"near": GOOD, "far": GOOD}),
)
BAD_SNAPSHOT = Damage((DamageFinding("snapshot", "r20", 1, 19, 20, NOW_MS, "verification"),))
LAGS = (
    DestinationLag("near", None, 50, NOW_MS),
    DestinationLag("far", None, 50, NOW_MS, problem="no answer"),
)


def derive(evidence, offsite, *, is_continuous=True):
    storages = [Storage("s3", name, offsite=name in offsite) for name in ("near", "far")]
    uploads = LagSummary(LAGS, offsite, NOW_MS, leads=True, has_leader=True)
    return derive_protection(evidence, storages, uploads if is_continuous else None, NOW_MS)


def test_failed_check_does_not_hide_known_damage():
    evidence = BackupEvidence(1, ARCHIVES, {"near": BAD_SNAPSHOT})
    archives = confirm_archives(evidence, find_failed_checks(ARCHIVES))
    assert [archive.copies["near"].state for archive in archives] == ["failed", "unverified"]


def test_cluster_without_backups_knows_that_it_has_no_recovery_point():
    point = derive(BackupEvidence(1, ()), {"far"}, is_continuous=False).recovery_point
    assert point is not None
    assert point.seconds is None


def test_uploads_to_an_unreadable_destination_promise_nothing():
    protection = derive(BackupEvidence(1, ARCHIVES), {"near"})
    assert protection.recovery_point is None
    lag = protection.lag.to_json()
    assert lag["text"] == f"unknown: {UNREADABLE_BACKUPS}"
    assert lag["destinations"]["near"]["problem"] == UNREADABLE_BACKUPS
    assert lag["destinations"]["far"]["problem"] == "no answer"


@pytest.mark.parametrize(("offsite", "is_continuous"), [({"near", "far"}, True), ({"far"}, False)])
def test_damage_at_the_readable_destination_lowers_the_recovery_point(offsite, is_continuous):
    evidence = BackupEvidence(1, ARCHIVES, {"far": BAD_SNAPSHOT})
    point = derive(evidence, offsite, is_continuous=is_continuous).recovery_point
    assert (point.seconds, point.is_lowered) == (90, True)


@pytest.mark.parametrize(
    ("newest_copy", "pruned", "is_unknown"),
    [
        pytest.param(GOOD, Pruned(1, 0), False, id="listed"),
        pytest.param(replace(GOOD, verified_ms=None), Pruned(1, 0), True, id="write-only"),
        pytest.param(GOOD, Pruned(1, 0, "nothing was deleted: denied"), True, id="no listing"),
        pytest.param(Copy(CopyState.PENDING, 1), None, True, id="down"),
    ],
)
def test_earlier_copy_is_missing_only_after_a_listing(newest_copy, pruned, is_unknown):
    archives = [
        replace(ARCHIVES[0], run="2", copies={"near": GOOD, "far": newest_copy}),
        replace(ARCHIVES[0], run="1", copies={"near": GOOD}),
        replace(ARCHIVES[1], copies={"near": GOOD}),
    ]
    marked = mark_unknown_copies(archives, ["near", "far"], {"far": pruned} if pruned else {})
    assert marked[:2] == archives[:2]
    states = {name: copy.state for name, copy in marked[2].copies.items()}
    assert states == ({"near": "ok", "far": "unverified"} if is_unknown else {"near": "ok"})


def test_one_found_copy_proves_that_the_destination_was_listed():
    archives = [ARCHIVES[1], replace(ARCHIVES[1], copies={"near": GOOD})]
    assert mark_unknown_copies(archives, ["near", "far"], {}) == archives
