"""A verification confirms only the unverified copies that it has read."""

import pytest

from heroctl_core.backup.health.damage_recorder import record_judgement
from heroctl_core.backup.inventory.findings import Judgement, build_finding
from heroctl_core.backup.runs.run import record_copy
from heroctl_core.services.backup_records.backup_records import Copy, CopyState
from tests.harness.backups.shop_backups import NOW_MS, Shop, outline_of


@pytest.fixture
def shop(tmp_path):
    return Shop(tmp_path)


def report_intact(shop, archive):
    judgement = Judgement(disproved=(build_finding(archive.name, NOW_MS, "verification"),))
    record_judgement(shop.backups, "far", judgement, archive.revision, NOW_MS)


def test_copy_that_was_not_read_stays_unverified(shop):
    shop.remember(outline_of(2), far=CopyState.UNVERIFIED)
    report_intact(shop, shop.remember(outline_of(1), far=CopyState.UNVERIFIED))
    assert [each.copies["far"].state for each in shop.backups.archives()] == ["ok", "unverified"]


@pytest.mark.parametrize(
    "copy",
    [Copy(CopyState.OK, 1, 1, error="denied", failing_ms=1), Copy(CopyState.OK, 1), None],
    ids=["failed check", "write-only", "deleted"],
)
def test_other_records_stay_as_they_are(shop, copy):
    """The operator's access key may be able to read what the node's key cannot."""
    archive = shop.remember(outline_of(1), local=CopyState.OK)
    if copy is not None:
        record_copy(shop.backups, archive.name, "far", copy)
    report_intact(shop, archive)
    assert shop.backups.archives()[0].copies.get("far") == copy
