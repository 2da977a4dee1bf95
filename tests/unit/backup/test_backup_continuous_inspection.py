"""Tests for the leader's periodic inspection of stored change segments."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import pytest
from shop_backups import Shop, outline_of

from heroctl_core.backup.continuous.inspection import INSPECTION_INTERVAL_S, SegmentInspection
from heroctl_core.backup.names import build_segment_name
from heroctl_core.backup.object_metadata import build_archive_record
from heroctl_core.backup.storage.base import ListedObject
from heroctl_core.errors import RecoveryError, StorageDenied, StorageUnavailable
from heroctl_core.snapshot.change_segment import SegmentHeader
from tests.harness.memory_storage import MemoryStorage


class Counting(MemoryStorage):
    """A storage that counts its listings."""

    listings = 0

    def list(self, after: str = "") -> Iterator[ListedObject]:
        self.listings += 1
        return super().list(after)


@pytest.fixture
def shop(tmp_path: Path) -> Shop:
    """Return a cluster at revision 20."""
    shop = Shop(tmp_path)
    grow(shop, 20)
    return shop


def grow(shop: Shop, revision: int) -> None:
    """Write until the state reaches `revision`."""
    while shop.replicator.machine.revision < revision:
        shop.backups.change("note", lambda _: {"at": shop.replicator.machine.revision})


@pytest.fixture
def storage(shop: Shop) -> Counting:
    """Return a storage with four segments up to revision 20."""
    storage = Counting("far", shop.clock)
    for after, revision in pairwise(range(0, 25, 5)):
        storage.put_bytes(segment_name(shop, after, revision), b"")
    return storage


def segment_name(shop: Shop, after: int, revision: int) -> str:
    status = shop.replicator.status()
    lineage = tuple((each.number, each.restore_id) for each in status.lineage)
    return build_segment_name(
        SegmentHeader(status.cluster_id, lineage, 1, after, revision), f"{after:032x}"
    )


@pytest.fixture
def inspection(shop: Shop, storage: Counting) -> SegmentInspection:
    return SegmentInspection(storage, shop.replicator, shop.backups, shop.clock)


def test_inspection_runs_at_first_and_then_hourly(
    shop: Shop, storage: Counting, inspection: SegmentInspection
) -> None:
    for _ in range(3):
        inspection.check_if_due(0)
    assert storage.listings == 1
    shop.clock.advance(INSPECTION_INTERVAL_S)
    inspection.check_if_due(0)
    assert (storage.listings, inspection.problem) == (2, None)


def test_rolled_back_cluster_sends_nothing_until_accepted(
    shop: Shop, storage: Counting, inspection: SegmentInspection
) -> None:
    """The newer state may be the one to keep, even after this one has passed its revision."""
    storage.put_bytes(segment_name(shop, 20, 50), b"")
    for _ in range(3):
        with pytest.raises(
            RecoveryError,
            match=r"far: the destination has changes up to revision 50, .* 2026-12-16T03",
        ):
            inspection.check_if_due(0)
    assert storage.listings == 1
    assert inspection.problem is not None and "a clone of it runs elsewhere" in inspection.problem
    grow(shop, 60)
    inspection = SegmentInspection(storage, shop.replicator, shop.backups, shop.clock)
    with pytest.raises(RecoveryError, match="revision 50"):
        inspection.check_if_due(0)
    accepted = replace(build_archive_record(outline_of(0)), run="1", accepts_older=True)
    shop.backups.change_archive(accepted.name, lambda _: accepted)
    inspection.check_if_due(0)
    assert inspection.problem is None
    shop.clock.advance(INSPECTION_INTERVAL_S)
    storage.put_bytes(segment_name(shop, 50, 510), b"")
    with pytest.raises(RecoveryError, match="revision 510"):
        inspection.check_if_due(0)


def test_online_restore_resolves_a_rollback(
    shop: Shop, storage: Counting, inspection: SegmentInspection
) -> None:
    storage.put_bytes(segment_name(shop, 20, 500), b"")
    with pytest.raises(RecoveryError):
        inspection.check_if_due(0)
    shop.replicator.machine._rows.epoch += 1
    inspection.check_if_due(20)
    assert inspection.problem is None


def test_denied_listing_is_skipped_but_an_outage_is_retried(
    storage: Counting, inspection: SegmentInspection, shop: Shop
) -> None:
    storage.put_bytes(segment_name(shop, 20, 500), b"")
    storage.failures["list"] = StorageUnavailable("far: no answer")
    for _ in range(2):
        with pytest.raises(StorageUnavailable):
            inspection.check_if_due(0)
    storage.failures["list"] = StorageDenied("far: AccessDenied")
    inspection.check_if_due(0)
