"""Tests that retention and verification need no operator as a cluster grows old."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core import limits
from heroctl_core.backup.inventory import destination_contents
from heroctl_core.backup.inventory.findings import build_finding
from heroctl_core.base.clock import DAY_MS
from heroctl_core.services.backup_records.backup_records import CopyState
from heroctl_core.services.backup_records.backup_store import change_damage
from tests.harness.backups.repairing_node import DAY_S, HOUR_S, RepairingNode, flip_byte
from tests.harness.backups.shop_backups import NOW_MS, Shop, names_at, outline_of
from tests.harness.in_memory.memory_storage import MemoryStorage


class AgingShop(Shop):
    """A cluster that backs up to `far` and applies retention on the days that a test names."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.far = MemoryStorage("far")

    def back_up(self, days: Iterable[float], retention_days: int = 7) -> list[str]:
        names = []
        for day in days:
            self.clock.set_time_ms(NOW_MS + int(day * DAY_MS))
            outline = replace(outline_of(-day), sha256="0" * 64)
            names.append(self.put(self.far, outline))
            self.remember(outline, local=CopyState.OK, far=CopyState.OK)
            self.ran(names[-1])
            self.retention(self.far, days=retention_days).prune_due()
        return names

    def fill_former_leader(self, days_ago: Iterable[int]) -> MemoryStorage:
        directory = MemoryStorage("local@n2")
        for day in days_ago:
            self.put(directory, outline_of(day))
            self.remember(outline_of(day), **{directory.name: CopyState.OK})
        return directory

    @property
    def warning(self) -> str | None:
        return self.backups.pruned()["far"].warning


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AgingShop:
    shop = AgingShop(tmp_path)
    status = shop.replicator.status()
    members = tuple(replace(status.members[0], name=name) for name in ("n1", "n2"))
    monkeypatch.setattr(shop.replicator, "status", lambda: replace(status, members=members))
    return shop


BURST = [day / 10 for day in range(10)]


def test_retention_resumes_one_period_after_a_long_stop(shop: AgingShop) -> None:
    shop.back_up([*range(8), *(8 + day for day in BURST)])
    before = names_at(shop.far)
    shop.back_up(range(70, 77))
    assert before < names_at(shop.far) and shop.warning is None
    assert "resumes by itself after 7 days" in str(shop.retention(shop.far, days=7).plan().doubt)
    shop.back_up([77])
    assert len(names_at(shop.far)) == 7 and shop.warning is None


def test_second_clock_jump_restarts_the_wait(shop: AgingShop) -> None:
    names = shop.back_up([*BURST, *range(70, 77), 140, 141])
    assert names_at(shop.far) == {*names} and "in one pass" in str(shop.warning)


@pytest.mark.parametrize("days", [[9, 70, 71], [70, 71]])
def test_stop_does_not_hide_a_shortened_policy(shop: AgingShop, days: list[int]) -> None:
    shop.back_up(range(9), retention_days=30)
    shop.back_up(days, retention_days=3)
    assert "in one pass" in str(shop.warning)


def test_weekends_off_do_not_restart_the_wait(shop: AgingShop) -> None:
    old = shop.back_up([*BURST, *range(70, 75), *range(77, 80)])[0]
    assert old not in names_at(shop.far) and shop.warning is None


def test_shortened_policy_applies_after_one_period(shop: AgingShop) -> None:
    names = shop.back_up(range(9), retention_days=30) + shop.back_up(range(9, 12), retention_days=3)
    assert names_at(shop.far) == {*names}
    shop.back_up([12], retention_days=3)
    assert len(names_at(shop.far)) == 3


def test_many_snapshots_of_one_day_expire_together(shop: AgingShop) -> None:
    shop.back_up([*BURST, *range(1, 9)])
    assert len(names_at(shop.far)) == 7 and shop.warning is None


@pytest.mark.parametrize(("retention_days", "left"), [(10, 3), (3, 8)])
def test_former_leader_judges_the_snapshots_of_the_cluster(
    shop: AgingShop, retention_days: int, left: int
) -> None:
    directory = shop.fill_former_leader(range(10, 18))
    shop.fill(shop.far, range(10))
    shop.retention(directory, days=retention_days, node="n2").prune_due()
    assert len(names_at(directory)) == left


def test_expired_snapshots_of_a_replaced_disk_are_not_missed(shop: AgingShop) -> None:
    directory = shop.fill_former_leader(range(100, 103))
    shop.back_up([0])
    shop.retention(MemoryStorage(directory.name), node="n2").prune_due()
    assert not any(directory.name in archive.copies for archive in shop.backups.archives())


def test_run_that_starts_during_a_pass_raises_no_warning(
    shop: AgingShop, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop.fill(shop.far, range(7))
    retention = shop.retention(shop.far)
    shop.clock.advance(1)
    monkeypatch.setattr(retention, "reconcile_records", lambda _: shop.ran(None))
    retention.prune_due()
    assert not shop.backups.pruned()


def test_snapshot_without_a_record_is_the_base_unless_it_is_damaged(
    shop: AgingShop, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "BACKUP_RECORDS", 3)
    monkeypatch.setattr(destination_contents, "_ADOPTION_LIMIT", 1)
    names = shop.back_up(range(7))
    retention = shop.retention(shop.far, days=7, changes_days=4)
    assert retention.plan().base == names[2]
    finding = build_finding(names[2], shop.clock.time_ms(), "verification")
    change_damage(shop.backups, "far", lambda damage: damage.add([finding]))
    assert retention.plan().base == names[1]


@pytest.mark.parametrize("harm", [flip_byte, lambda path: path.write_bytes(b"")])
def test_objects_older_than_all_records_are_repaired(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, harm: Callable[[Path], object]
) -> None:
    monkeypatch.setattr(limits, "BACKUP_RECORDS", 2)
    node = RepairingNode(tmp_path)
    node.save()
    node.write("a")
    paths = tmp_path / "near" / node.newest.name, *node.list_segment_files()
    contents = [path.read_bytes() for path in paths]
    node.take_snapshot()
    node.take_snapshot()
    for path in paths:
        harm(path)
    node.repair(HOUR_S)
    assert [path.read_bytes() for path in paths] == contents and not node.has_findings


@pytest.mark.parametrize(("idle_s", "is_damage"), [(HOUR_S, True), (8 * DAY_S, False)])
def test_check_misses_only_a_segment_that_cannot_have_expired(
    tmp_path: Path, idle_s: int, *, is_damage: bool
) -> None:
    node = RepairingNode(tmp_path)
    node.save()
    node.write("a")
    node.take_snapshot()
    for destination in node.stores:
        node.list_segment_files(destination)[0].unlink()
    node.advance(idle_s)
    node.write("b")
    node.repair()
    assert node.has_findings is is_damage


def test_restarted_follower_of_an_idle_cluster_sees_no_lag(tmp_path: Path) -> None:
    node = RepairingNode(tmp_path)
    node.save()
    node.write("a")
    node.node.replicator.machine.journal = None
    node.begin()
    node.segment_writer.update_lag()
    assert node.get_lag().waiting_since_ms is None
