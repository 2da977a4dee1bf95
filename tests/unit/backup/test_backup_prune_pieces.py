"""What retention does with the pieces of continuous backup."""

from __future__ import annotations

from collections import deque
from pathlib import Path

import pytest
from shop_backups import NOW_MS, OURS, THEIRS, Shop, names_at, outline_of

from heroctl_core.backup.names import build_archive_name, build_segment_name
from heroctl_core.backup.object_metadata import build_archive_record
from heroctl_core.backup.retention import DAY_MS
from heroctl_core.backup.segment_retention import delete_within_time_limit, plan_segment_deletion
from heroctl_core.backup.storage.base import ListedObject
from heroctl_core.errors import StorageDenied, StorageUnavailable
from heroctl_core.snapshot.change_segment import SegmentHeader
from tests.harness.memory_storage import MemoryStorage


def piece(days_ago: float, cluster_id: str = OURS, generation: int = 1) -> str:
    """The name of one with the changes of two hours; its state is that of outline_of(days_ago)."""
    revision = 10_000 - int(days_ago * 10)
    head = SegmentHeader(cluster_id, ((generation, "ab" * 8),), 1, revision - 1, revision)
    return build_segment_name(head, f"{revision:064x}")


@pytest.fixture
def shop(tmp_path: Path) -> Shop:
    return Shop(tmp_path)


@pytest.fixture
def far(shop: Shop) -> MemoryStorage:
    """A destination with the backups of eight days, and its newest is the last run's."""
    storage = MemoryStorage("far", shop.clock)
    shop.fill(storage, range(8))
    return storage


@pytest.fixture
def changes(shop: Shop) -> MemoryStorage:
    """The pieces of eight days at the same destination, each from when it was cut."""
    storage, days = MemoryStorage("far", shop.clock), [day / 2 for day in range(16)]
    for day in days:
        shop.clock.set_time_ms(NOW_MS - int(day * DAY_MS))
        storage.put_bytes(piece(day), b"changes")
    shop.clock.set_time_ms(NOW_MS)
    return storage


def test_pieces_go_when_the_snapshot_before_the_window_has_them(
    shop: Shop, far: MemoryStorage, changes: MemoryStorage
) -> None:
    """Any moment of three days can be restored: the snapshot of three days ago stays, and what
    came after it."""
    retention = shop.retention(far, days=1, changes=changes, changes_days=3)
    retention.prune_due()
    retention.prune_due()
    assert names_at(changes) == {piece(day / 2) for day in range(6)}
    assert names_at(far) == {build_archive_record(outline_of(day)).name for day in range(4)}
    assert shop.backups.pruned()["far"].warning is None


def test_only_old_pieces_of_this_cluster_go(shop: Shop, changes: MemoryStorage) -> None:
    """Not those of others in the same place, nor what a cluster that went back sends now, nor what
    a later generation has."""
    base = build_archive_name("shop", OURS, 2, 9_970, NOW_MS - 3 * DAY_MS, "ab" * 32)
    since_ms = NOW_MS - 3 * DAY_MS
    going = [piece(5), piece(4, generation=2), piece(3, generation=2) + "?versionId=1"]
    staying = [
        piece(2),
        piece(5, THEIRS),
        piece(5, "00" * 5 + "ff" * 11),
        piece(5, generation=3),
        piece(5) + ".txt",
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


def test_pieces_that_stay_are_not_listed(shop: Shop) -> None:
    """A week has sixty thousand, and somebody may wait for the answer."""
    base = build_archive_name("shop", OURS, 1, 9_970, NOW_MS - 3 * DAY_MS, "ab" * 32)
    listed = iter([ListedObject(piece(day), 1, 0) for day in (5, 4, 3, 2, 1, 0)])
    assert len(plan_segment_deletion(listed, base, NOW_MS, OURS).deletes) == 3
    assert [each.name for each in listed] == [piece(1), piece(0)]


def test_without_continuous_backup_nobody_looks(shop: Shop, far: MemoryStorage) -> None:
    """It costs no request, and needs no right that was not given."""
    changes = MemoryStorage("far")
    changes.failures["list"] = StorageDenied("far: AccessDenied")
    retention = shop.retention(far, changes=changes)
    retention.prune_due()
    assert len(names_at(far)) == 5
    assert shop.backups.pruned()["far"].warning is None
    assert retention.plan_all().pieces is None


@pytest.mark.parametrize("days", [1, 5])
def test_doubts_about_snapshots_keep_all_pieces(
    shop: Shop, far: MemoryStorage, changes: MemoryStorage, days: int
) -> None:
    """Also when no snapshot would go: after a run that failed nothing is old."""
    before = names_at(changes)
    shop.clock.advance(60)
    shop.ran(None)
    retention = shop.retention(far, days=days, changes=changes, changes_days=1)
    plan = retention.plan_all()
    assert plan.pieces is not None and plan.pieces.deletes == ()
    assert "there is no verified backup here of the last run" in plan.pieces.reason
    retention.prune_due()
    assert names_at(changes) == before


def test_a_key_that_cannot_delete_is_told_of_once(
    shop: Shop, far: MemoryStorage, changes: MemoryStorage
) -> None:
    """Then a rule of the bucket has to; it is not tried for each of thousands, nor every minute."""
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
        "10 old change segments may not be deleted with these credentials: far: AccessDenied"
    )
    assert len(tried) <= 8


def test_deleting_goes_on_where_it_was_cut_off() -> None:
    """After an outage, and after the time that a turn has."""
    storage, names = MemoryStorage("far"), [f"{number:03}" for number in range(100)]
    for name in names:
        storage.put_bytes(name, b"")
    left, delete = deque(names), storage.delete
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
