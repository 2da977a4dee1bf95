"""Tests for the retention of change segments."""

from __future__ import annotations

from collections import deque
from pathlib import Path

import pytest

from heroctl_core.backup.naming.names import SkipMarker, build_archive_name
from heroctl_core.backup.naming.object_metadata import build_archive_record
from heroctl_core.backup.naming.old_buckets import SegmentOwnership
from heroctl_core.backup.pruning.prune import delete_within_time_limit
from heroctl_core.backup.pruning.segment_retention import plan_segment_deletion
from heroctl_core.backup.storage.base import ListedObject
from heroctl_core.base.clock import DAY_MS
from heroctl_core.errors import PermissionMissing, StorageDenied, StorageUnavailable
from heroctl_core.services.backup_records.backup_records import RetentionHold
from heroctl_core.values.timeline_ids import format_timeline_id, shorten_id
from tests.harness.backups.shop_backups import (
    NOW_MS,
    OURS,
    THEIRS,
    Shop,
    names_at,
    outline_of,
    segment_name,
)
from tests.harness.in_memory.memory_storage import MemoryStorage


def skip_marker_name(revision: int, cluster_id: str = OURS, generation: int = 1) -> str:
    """Return the name of a marker for changes up to `revision` that were never uploaded."""
    timeline = format_timeline_id(cluster_id, generation, "ab" * 8)
    return SkipMarker(timeline, revision - 10, revision).name


@pytest.fixture
def shop(tmp_path: Path) -> Shop:
    return Shop(tmp_path)


@pytest.fixture
def far(shop: Shop) -> MemoryStorage:
    """Return a destination with eight days of backups, the newest from the last run."""
    storage = MemoryStorage("far", shop.clock)
    shop.fill(storage, range(8))
    return storage


@pytest.fixture
def changes(shop: Shop) -> MemoryStorage:
    """Return eight days of segments at the same destination."""
    storage = MemoryStorage("far", shop.clock)
    days = [day / 2 for day in range(16)]
    for day in days:
        shop.clock.set_time_ms(NOW_MS - int(day * DAY_MS))
        storage.put_bytes(segment_name(day), b"changes")
    shop.clock.set_time_ms(NOW_MS)
    return storage


def test_segments_covered_by_the_base_snapshot_are_deleted(
    shop: Shop, far: MemoryStorage, changes: MemoryStorage
) -> None:
    retention = shop.retention(far, days=1, changes=changes, changes_days=3)
    retention.prune_due()
    retention.prune_due()
    assert names_at(changes) == {segment_name(day / 2) for day in range(6)}
    assert names_at(far) == {build_archive_record(outline_of(day)).name for day in range(4)}
    assert shop.backups.pruned()["far"].warning is None


def test_only_old_segments_of_this_cluster_are_deleted(shop: Shop, changes: MemoryStorage) -> None:
    base = build_archive_name("shop", OURS, 2, 9_970, NOW_MS - 3 * DAY_MS, "ab" * 32)
    since_ms = NOW_MS - 3 * DAY_MS
    going = [
        segment_name(5),
        segment_name(4, generation=2),
        segment_name(3, generation=2) + "?versionId=1",
    ]
    staying = [
        segment_name(2),
        segment_name(5, THEIRS),
        segment_name(5, "00" * 5 + "ff" * 11),
        segment_name(5, generation=3),
        segment_name(5) + ".txt",
        "a.txt",
        "z.txt",
    ]
    listed = [ListedObject(name, 1, since_ms) for name in sorted(going + staying)]
    plan = plan_segment_deletion(listed, base, since_ms, OURS)
    assert (plan.deletes, plan.reason) == (
        tuple(going),
        "the backup from 2026-12-13T03:00:00Z contains their changes",
    )
    young = [ListedObject(name, 1, since_ms + 1) for name in sorted(going)]
    plan = plan_segment_deletion(young, base, since_ms, OURS)
    assert (plan.deletes, plan.reason) == (
        (),
        "the backup from 2026-12-13T03:00:00Z covers no stored change segments",
    )


def test_only_old_skip_markers_of_this_cluster_are_deleted() -> None:
    since_ms = NOW_MS - 3 * DAY_MS
    base = build_archive_name("shop", OURS, 1, 9_970, since_ms, "ab" * 32)
    expired = skip_marker_name(9_969)
    markers = [
        ListedObject(expired, 0, since_ms),
        ListedObject(skip_marker_name(9_950), 0, since_ms + 1),
        ListedObject(skip_marker_name(9_970), 0, since_ms),
        ListedObject(skip_marker_name(9_950, THEIRS), 0, since_ms),
        ListedObject(skip_marker_name(9_950, generation=2), 0, since_ms),
        ListedObject(f"{expired}.txt", 0, since_ms),
    ]
    plan = plan_segment_deletion([], base, since_ms, OURS, skip_markers=markers)
    assert plan.deletes == (expired,)


def test_segments_of_clusters_listed_before_and_after_this_one_are_kept() -> None:
    ours = "55" * 16
    base = build_archive_name("shop", ours, 1, 9_970, NOW_MS, "ab" * 32)
    names = [segment_name(5, cluster_id) for cluster_id in ("44" * 16, ours, "66" * 16)]
    listed = [ListedObject(name, 1, 0) for name in names]
    assert plan_segment_deletion(listed, base, NOW_MS, ours).deletes == (segment_name(5, ours),)


def test_segments_and_skip_markers_of_a_cluster_with_the_same_id_are_kept() -> None:
    """Staging was seeded from production, which is still in its first generation."""
    base = build_archive_name("staging", OURS, 2, 9_970, NOW_MS, "ab" * 32)
    ownership = SegmentOwnership(
        other_ids=frozenset({shorten_id(OURS)}),
        own_timelines=frozenset({format_timeline_id(OURS, 2, "ab" * 8)}),
    )
    own_segment = segment_name(5, generation=2)
    own_marker = skip_marker_name(9_950, generation=2)
    listed = [ListedObject(name, 1, 0) for name in (segment_name(5), own_segment)]
    markers = [ListedObject(name, 0, 0) for name in (skip_marker_name(9_950), own_marker)]
    plan = plan_segment_deletion(
        listed, base, NOW_MS, OURS, ownership=ownership, skip_markers=markers
    )
    assert plan.deletes == (own_segment, own_marker)


def test_hold_keeps_the_skip_markers_from_before_a_restore() -> None:
    """Without its marker, a pause between the held segments would look like lost segments."""
    base = build_archive_name("shop", OURS, 2, 9_970, NOW_MS, "ab" * 32)
    hold = RetentionHold(generation=2, revision=9_900, restored_ms=NOW_MS - DAY_MS, policy=None)
    before_restore = skip_marker_name(9_800)
    after_restore = skip_marker_name(9_950, generation=2)
    markers = [ListedObject(name, 0, NOW_MS) for name in (before_restore, after_restore)]
    plan = plan_segment_deletion([], base, NOW_MS, OURS, hold, skip_markers=markers)
    assert plan.deletes == (after_restore,)


def test_listing_stops_at_the_first_retained_segment(shop: Shop) -> None:
    base = build_archive_name("shop", OURS, 1, 9_970, NOW_MS - 3 * DAY_MS, "ab" * 32)
    listed = iter([ListedObject(segment_name(day), 1, 0) for day in (5, 4, 3, 2, 1, 0)])
    assert len(plan_segment_deletion(listed, base, NOW_MS, OURS).deletes) == 3
    assert [each.name for each in listed] == [segment_name(1), segment_name(0)]


def test_segments_are_not_listed_without_continuous_backup(shop: Shop, far: MemoryStorage) -> None:
    changes = MemoryStorage("far")
    changes.failures["list"] = PermissionMissing("far: AccessDenied")
    retention = shop.retention(far, changes=changes)
    retention.prune_due()
    assert len(names_at(far)) == 5
    assert shop.backups.pruned()["far"].warning is None
    assert retention.plan_all().segments is None


@pytest.mark.parametrize("days", [1, 5])
def test_failed_run_keeps_all_segments(
    shop: Shop, far: MemoryStorage, changes: MemoryStorage, days: int
) -> None:
    before = names_at(changes)
    shop.clock.advance(60)
    shop.ran(None)
    retention = shop.retention(far, days=days, changes=changes, changes_days=1)
    plan = retention.plan_all()
    assert plan.segments is not None and plan.segments.deletes == ()
    assert "this destination has no verified backup from the last run" in plan.segments.reason
    retention.prune_due()
    assert names_at(changes) == before


def test_denied_segment_deletion_is_not_retried_for_each(
    shop: Shop, far: MemoryStorage, changes: MemoryStorage
) -> None:
    tried = list[str]()

    def deny(name: str) -> None:
        tried.append(name)
        raise StorageDenied("far: AccessDenied")

    changes.delete = deny  # type: ignore[method-assign]
    retention = shop.retention(far, days=8, changes=changes, changes_days=3)
    for _ in range(3):
        retention.prune_due()
    warning = shop.backups.pruned()["far"].warning
    assert warning == (
        "10 old change segments cannot be deleted with these credentials: far: AccessDenied"
    )
    assert len(tried) <= 8


@pytest.mark.parametrize("kind", ["backup", "change segment"])
@pytest.mark.parametrize(("oldest_days", "warns"), [(32, False), (40, True)])
@pytest.mark.parametrize("window_days", [10, 28])
def test_bucket_that_denies_deletions_gets_time_for_its_lifecycle_rule(
    shop: Shop, window_days: int, kind: str, oldest_days: int, warns: bool
) -> None:
    snapshots = MemoryStorage("far", shop.clock)
    segments = MemoryStorage("far", shop.clock)
    shop.fill(snapshots, range(30))
    shop.clock.set_time_ms(NOW_MS - oldest_days * DAY_MS)
    if kind == "backup":
        shop.put(snapshots, outline_of(oldest_days))
    else:
        segments.put_bytes(segment_name(oldest_days), b"changes")
    shop.clock.set_time_ms(NOW_MS)
    for storage in (snapshots, segments):
        storage.failures["delete"] = PermissionMissing("far: AccessDenied")
    retention = shop.retention(
        snapshots, days=30, changes=segments, changes_days=window_days, is_bucket=True
    )
    for _ in range(2):
        retention.prune_due()
    warning = shop.backups.pruned()["far"].warning
    assert f"old {kind}" in warning if warns else warning is None


def test_lifecycle_rule_counts_from_the_upload_of_a_repaired_copy(shop: Shop) -> None:
    snapshots = MemoryStorage("far", shop.clock)
    shop.fill(snapshots, range(45))
    snapshots.failures["delete"] = PermissionMissing("far: AccessDenied")
    shop.retention(snapshots, days=30, is_bucket=True).prune_due()
    assert shop.backups.pruned()["far"].warning is None


def test_deletion_resumes_after_an_outage_or_time_limit() -> None:
    storage = MemoryStorage("far")
    names = [f"{number:03}" for number in range(100)]
    for name in names:
        storage.put_bytes(name, b"")
    left = deque(names)
    delete = storage.delete
    assert delete_within_time_limit(storage, left, seconds=0) == 0 and len(left) == 100

    def cut_off(name: str) -> None:
        if name == "050":
            raise StorageUnavailable("far: no answer")
        delete(name)

    storage.delete = cut_off  # type: ignore[method-assign]
    with pytest.raises(StorageUnavailable):
        delete_within_time_limit(storage, left)
    assert "050" in left and names_at(storage) == {*left}
    storage.delete = delete  # type: ignore[method-assign]
    assert delete_within_time_limit(storage, left) > 0
    assert not left and not names_at(storage)
