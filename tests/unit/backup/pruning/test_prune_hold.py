"""Only a manual prune of the snapshots overrides the retention policy from before a restore."""

import pytest

from heroctl_core.backup.naming.names import VERSION_SEPARATOR
from heroctl_core.backup.storage.base import ListedObject
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.services.backup_records.backup_records import RetentionHold
from heroctl_core.services.backup_records.declarations import HOLD, ORIGIN
from tests.harness.backups.shop_backups import NOW_MS, Shop, outline_of
from tests.harness.in_memory.memory_storage import MemoryStorage


@pytest.fixture
def shop(tmp_path):
    """Return a cluster whose policy before today's restore kept 30 days, and changes for four."""
    shop = Shop(tmp_path)
    restored = outline_of(0.5).manifest.header
    policy = RetentionPolicy(30, 3, changes_days=4)
    HOLD.write(shop.backups, RetentionHold(1, restored.revision, restored.created_ms, policy))
    return shop


def test_former_versions_are_held_too(shop, monkeypatch):
    far = MemoryStorage("far")
    *_, held, expired = shop.fill(far, [0, 1, 2, 20, 40])
    versions = {}
    for name in (held, expired):
        far.delete(name)
        versions[name] = ListedObject(f"{name}{VERSION_SEPARATOR}1", 1000, NOW_MS)
    monkeypatch.setattr(far, "list_versions", versions.values)
    assert shop.retention(far).plan_versions().deletes == (versions[expired].name,)


def test_only_a_manual_plan_shortens_the_window_after_a_deploy(shop):
    far = MemoryStorage("far")
    _, newer, older = shop.fill(far, [0, 3, 5])
    ORIGIN.write(shop.backups, {"epoch": 1, "intact_epoch": 1})
    retention = shop.retention(far, changes_days=2)
    automatic = retention.plan()
    manual = retention.plan(manual=True)
    assert (automatic.base, automatic.ends_hold) == (older, False)
    assert (manual.base, manual.ends_hold) == (newer, True)


def test_plan_for_former_versions_does_not_end_the_hold(shop):
    far = MemoryStorage("far")
    shop.fill(far, [0, 1, 2, 20])
    assert shop.retention(far).plan(manual=True).ends_hold
    assert not shop.retention(far).plan_versions().ends_hold


def test_hold_keeps_the_unverified_base_of_the_earlier_window(shop):
    far = MemoryStorage("far")
    shop.fill(far, [0, 1, 2])
    base, expired = (shop.put(far, outline_of(days)) for days in (40, 41))
    plan = shop.retention(far).plan()
    assert (plan.held, plan.deletes) == ((base,), (expired,))
