"""The recovery point never promises what the cluster's own evidence contradicts."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.backup.health.lag import DestinationLag, LagSummary
from heroctl_core.backup.health.safety import BackupEvidence, Safety, derive_safety
from heroctl_core.config.model import Storage
from heroctl_core.services.backup_records.backup_records import (
    Archive,
    Check,
    Copy,
    CopyState,
    RestoreTest,
    UploadedChanges,
    Verdict,
)
from heroctl_core.services.backup_records.damage import Damage, DamageFinding

NOW_MS = 1_790_000_000_000
STORAGES = (Storage("s3", "near"), Storage("s3", "far", offsite=True))
UPLOADED = 50


def snapshot(revision: int, age_s: int, far: CopyState = CopyState.OK) -> Archive:
    copies = {"near": Copy(CopyState.OK, 1, 1), "far": Copy(far, 1, 1)}
    return Archive(f"r{revision}", "id", 1, revision, NOW_MS - age_s * 1000, 1, "00", copies=copies)


ARCHIVES = (snapshot(20, 60), snapshot(10, 100))
BAD_SNAPSHOT = DamageFinding("snapshot", "r20", 1, 19, 20, NOW_MS - 5000, "verification")
BAD_SEGMENT = DamageFinding("segment", "s", 1, 30, 35, NOW_MS - 5000, "verification")


def at_far(*findings: DamageFinding, archives: tuple[Archive, ...] = ARCHIVES) -> BackupEvidence:
    return BackupEvidence(1, archives, {"far": Damage(findings)})


def derive(
    evidence: BackupEvidence, *, is_continuous: bool = True, state_ms: int = NOW_MS
) -> Safety:
    lags = tuple(DestinationLag(storage.name, None, UPLOADED, NOW_MS) for storage in STORAGES)
    uploads = LagSummary(lags, {"far"}, state_ms, leads=True, has_leader=True)
    return derive_safety(evidence, STORAGES, uploads if is_continuous else None, NOW_MS)


def fail_test(check: str) -> RestoreTest:
    checks = (Check(check, False, ""),)
    return RestoreTest(1, 2, Verdict.FAILED, "r20", destination="far", checks=checks)


@pytest.mark.parametrize(
    ("evidence", "revision", "seconds"),
    [
        (at_far(), UPLOADED, 0),
        (at_far(BAD_SEGMENT), 30, 60),
        (at_far(replace(BAD_SEGMENT, after=15)), 20, 60),
        (at_far(replace(BAD_SEGMENT, after=15, revision=20)), UPLOADED, 0),
        (at_far(replace(BAD_SEGMENT, generation=0)), UPLOADED, 0),
        (at_far(BAD_SNAPSHOT), 10, 100),
        (at_far(archives=(snapshot(20, 60, CopyState.MISSING), ARCHIVES[1])), 10, 100),
        (at_far(replace(BAD_SNAPSHOT, name=None, after=0)), 0, None),
        (at_far(BAD_SEGMENT, archives=(snapshot(40, 1), *ARCHIVES)), UPLOADED, 0),
    ],
)
def test_promise_ends_at_the_first_finding_after_the_newest_intact_snapshot(
    evidence: BackupEvidence, revision: int, seconds: int | None
) -> None:
    safety = derive(evidence)
    assert safety.revisions == {"near": UPLOADED, "far": revision}
    assert safety.recovery_point.seconds == seconds
    assert safety.recovery_point.is_lowered == (revision < UPLOADED)
    assert safety.lag is not None and ("lose nothing" in safety.lag.text) == (seconds == 0)


@pytest.mark.parametrize(
    ("evidence", "after", "revision"),
    [
        (at_far(BAD_SNAPSHOT), 10, UPLOADED),
        (at_far(BAD_SNAPSHOT, BAD_SEGMENT), 10, 30),
        (at_far(BAD_SNAPSHOT), 15, 10),
        (at_far(BAD_SNAPSHOT, archives=(snapshot(20, 90_000), snapshot(10, 99_000))), 10, 10),
        (BackupEvidence(1, ARCHIVES, tests=(fail_test("secrets"),)), 10, 10),
    ],
)
def test_segments_that_cannot_have_expired_lead_past_a_damaged_snapshot(
    evidence: BackupEvidence, after: int, revision: int
) -> None:
    uploaded = UploadedChanges(after, UPLOADED, NOW_MS)
    lag = DestinationLag("far", None, UPLOADED, NOW_MS, uploaded=uploaded)
    uploads = LagSummary((lag,), {"far"}, NOW_MS, leads=True, has_leader=True)
    safety = derive_safety(evidence, STORAGES, uploads, NOW_MS)
    assert safety.revisions["far"] == revision
    assert safety.recovery_point.is_lowered == (revision < UPLOADED)


def test_damaged_snapshot_lowers_the_promise_without_continuous_backup() -> None:
    assert derive(at_far(BAD_SNAPSHOT), is_continuous=False).recovery_point.text == (
        "if the site were lost now, you would lose 100 s, because newer backups are unusable"
    )


def test_damage_is_not_hidden_by_a_state_clock_that_is_behind() -> None:
    assert derive(at_far(BAD_SEGMENT), state_ms=NOW_MS - 10**6).recovery_point.seconds


@pytest.mark.parametrize(
    ("check", "near", "far"), [("secrets", 10, 10), ("replay", UPLOADED, 20), ("changes", 50, 50)]
)
def test_failed_test_that_names_no_object_lowers_the_promise(
    check: str, near: int, far: int
) -> None:
    failed = fail_test(check)
    evidence = BackupEvidence(1, ARCHIVES, tests=(fail_test("copy"), failed))
    assert derive(evidence).revisions == {"near": near, "far": far}
    passed = replace(failed, verdict=Verdict.PASSED, checks=())
    assert not derive(replace(evidence, tests=(passed, failed))).lowered
    assert not derive(replace(evidence, archives=(snapshot(40, 1), *ARCHIVES))).lowered


def test_finding_is_open_until_a_snapshot_follows_its_discovery() -> None:
    old = replace(BAD_SEGMENT, after=12, revision=15)
    assert at_far(old, BAD_SEGMENT).list_open_findings("far") == [old, BAD_SEGMENT]
    lost = replace(old, lost_until=20), replace(BAD_SEGMENT, lost_until=36)
    assert at_far(*lost).list_open_findings("far") == [lost[1]]
    newer = (snapshot(40, 1), *ARCHIVES)
    assert at_far(old, BAD_SEGMENT, archives=newer).list_open_findings("far") == []
