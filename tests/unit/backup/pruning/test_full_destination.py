"""An operator can prune a destination that has no room for the last run's snapshot."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from hashlib import sha256
from pathlib import Path

import pytest

from heroctl_core.backup.naming.names import VERSION_SEPARATOR, build_segment_name
from heroctl_core.backup.runs.run import format_error_for_record
from heroctl_core.backup.storage.base import ListedObject
from heroctl_core.backup.storage.s3_errors import S3ErrorResponse, classify_error_response
from heroctl_core.backup.stored_archives import StoredBackups
from heroctl_core.base.clock import DAY_MS
from heroctl_core.base.recorded_phrases import FULL_HINT
from heroctl_core.errors import CommandRejected, StorageDenied
from heroctl_core.services.backup_records.backup_records import (
    Copy,
    CopyState,
    Run,
    RunState,
    replace_archive_copy,
)
from heroctl_core.snapshot.change_segment import SegmentHeader
from tests.harness.backups.shop_backups import NOW_MS, OURS, Shop, names_at, outline_of
from tests.harness.clock import ManualClock
from tests.harness.in_memory.memory_storage import MemoryStorage

FULL = "cannot store s3://backups/a: the destination is full (403 QuotaExceeded); free up sp"


class FullShop(Shop):
    """A cluster with snapshots aged one to seven days, whose last upload has failed."""

    def __init__(self, directory: Path, location: str = "far") -> None:
        super().__init__(directory)
        self.far = MemoryStorage(location)
        self.names = []
        for age_days in range(1, 8):
            outline = replace(outline_of(age_days), sha256=sha256(bytes(1000)).hexdigest())
            self.names.append(self.put(self.far, outline))
            self.remember(outline, local=CopyState.OK, far=CopyState.OK)
        self.last = self.remember(outline_of(0.5), local=CopyState.OK).name
        self.ran(self.last)
        self.record_error(self.last, CopyState.PENDING, FULL)
        self.stored = StoredBackups(self.replicator, self.backups, [self.retention(self.far)], {})

    def record_error(self, name: str, state: CopyState, error: str) -> None:
        copy = Copy(state, NOW_MS, NOW_MS, error=error, failing_ms=NOW_MS)
        self.backups._change_archive(name, partial(replace_archive_copy, "far", copy))

    def plan_deletions(self) -> set[str]:
        return set(self.stored.plans()[self.far.name].deletes)


@pytest.fixture
def shop(tmp_path: Path) -> FullShop:
    return FullShop(tmp_path)


def test_only_an_operator_prunes_a_full_destination(shop: FullShop) -> None:
    assert shop.retention(shop.far).plan().deletes == ()
    plan = shop.stored.plans()["far"]
    assert "heroctl backup run" in str(plan.doubt)
    assert shop.stored.prune("far", plan.deletes).names == plan.deletes
    assert names_at(shop.far) == set(shop.names[:4])


def test_only_the_last_attempted_upload_counts(shop: FullShop) -> None:
    newer = shop.remember(outline_of(0), local=CopyState.OK, far=CopyState.PENDING)
    assert shop.plan_deletions()
    shop.record_error(newer.name, CopyState.PENDING, "403 AccessDenied")
    assert not shop.plan_deletions()


def test_failed_check_of_a_stored_copy_is_not_an_upload(shop: FullShop) -> None:
    shop.record_error(shop.names[0], CopyState.OK, "no response")
    assert shop.plan_deletions()
    shop.record_error(shop.last, CopyState.OK, FULL)
    shop.clock.advance(1)
    shop.ran(None)
    assert not shop.plan_deletions()


def test_long_error_keeps_its_hint_and_is_recognized(shop: FullShop) -> None:
    url = "s3://backups/" + "deep/" * 80
    failure = classify_error_response("far", url, "put_object", S3ErrorResponse(507, ""))
    error = format_error_for_record(failure.error)
    shop.record_error(shop.last, CopyState.PENDING, error)
    assert error.endswith(FULL_HINT)
    assert shop.plan_deletions()


def test_damage_after_the_dry_run_blocks_until_that_snapshot_is_deleted(shop: FullShop) -> None:
    planned = shop.stored.plans()["far"].deletes
    shop.far.damage(shop.names[0], b"x" * 1000)
    with pytest.raises(CommandRejected, match="retention keeps"):
        shop.stored.prune("far", planned)
    assert f"snapshot delete {shop.names[0]} --dest far" in str(shop.stored.plans()["far"].blocked)
    shop.stored.delete(shop.names[0], "far")
    assert shop.plan_deletions() == set(planned)


def test_unreadable_snapshot_proves_nothing(shop: FullShop) -> None:
    shop.far.failures["get"] = StorageDenied("far: download cap exceeded")
    plan = shop.stored.plans()["far"]
    assert (plan.deletes, plan.error) == ((), "download cap exceeded")


def test_wrong_clock_still_blocks(shop: FullShop) -> None:
    future_ms = NOW_MS + 9 * DAY_MS
    shop.backups._put_run(Run(future_ms, future_ms, "n1", "m1", archive=shop.last))
    assert "a clock is wrong" in str(shop.stored.plans()["far"].blocked)
    assert not shop.plan_deletions()


def test_keep_at_least_still_applies(shop: FullShop) -> None:
    plan = shop.retention(shop.far, days=1).plan(manual=True)
    assert set(plan.deletes) == set(shop.names[3:])
    assert "4 of 7 backups" in str(plan.doubt)


def test_follower_keeps_the_recovery_window(shop: FullShop) -> None:
    changes = MemoryStorage("far", ManualClock(NOW_MS - 9 * DAY_MS))
    for revision in (9935, 9945):  # The snapshot from six days ago is between them.
        header = SegmentHeader(OURS, ((1, "ab" * 8),), 1, revision - 1, revision)
        changes.put_bytes(build_segment_name(header, "0" * 16), b"")
    retention = shop.retention(shop.far, node="n2", changes=changes, changes_days=6)
    plan = retention.plan_all(manual=True)
    assert set(plan.deletes) == {shop.names[6]}
    assert plan.segments is not None
    assert plan.segments.deletes == (min(names_at(changes)),)


def test_versions_can_be_pruned_too(shop: FullShop, monkeypatch: pytest.MonkeyPatch) -> None:
    version = ListedObject(f"{shop.names[-1]}{VERSION_SEPARATOR}1", 1000, NOW_MS)
    shop.far.delete(shop.names[-1])
    monkeypatch.setattr(shop.far, "list_versions", lambda: [version])
    assert shop.stored.plans(versions=True)["far"].deletes == (version.name,)


@pytest.mark.parametrize("node", ["n1", "n2"])
def test_own_directory_is_full_if_the_run_failed_there(tmp_path: Path, node: str) -> None:
    shop = FullShop(tmp_path, "local@n1")
    error = f"local@{node}: {FULL}"
    shop.backups._put_run(Run(NOW_MS + 1, NOW_MS, node, "m1", state=RunState.FAILED, error=error))
    assert bool(shop.plan_deletions()) == (node == "n1")


@pytest.mark.parametrize("error", [None, "local@n1: permission denied"])
def test_own_directory_is_not_full_after_another_failure(tmp_path: Path, error: str | None) -> None:
    shop = FullShop(tmp_path, "local@n1")
    shop.backups._put_run(Run(NOW_MS + 1, NOW_MS, "n1", "m1", state=RunState.FAILED, error=error))
    assert not shop.plan_deletions()
