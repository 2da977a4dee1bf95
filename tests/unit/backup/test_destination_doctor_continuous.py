"""Tests for the continuous backup checks of `heroctl backup doctor`."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core.backup.destination_doctor import (
    check_segment_storage,
    required_segment_retention_days,
)
from heroctl_core.base.clock import SystemClock
from heroctl_core.config.model import Backup, Config, Continuous, Node, Storage
from heroctl_core.errors import StorageDenied
from heroctl_core.node.doctor.service import examine_backup_setup
from tests.harness.in_memory.bucket import VersionedStorage
from tests.harness.in_memory.memory_storage import MemoryStorage

WEEKLY = Backup(schedule="0 3 * * 0", continuous=Continuous(keep_days=3))


@pytest.mark.parametrize(
    ("denied", "level", "text", "action"),
    [
        ((), "ok", "changes can be stored, listed and deleted", ""),
        (("put",), "fail", "no put", "allow put"),
        (("list",), "warn", "changes can be stored; no list", "a second cluster"),
        (("delete",), "warn", "no delete", "objects in changes/ after 10 days, no earlier"),
        (("list", "delete"), "ok", "nothing else is allowed", "after 10 days, no earlier"),
    ],
)
def test_missing_permissions_are_reported_with_advice(
    denied: tuple[str, ...], level: str, text: str, action: str
) -> None:
    storage = MemoryStorage()
    for permission in denied:
        storage.failures[permission] = StorageDenied(
            f"memory: no {permission}", hint=f"allow {permission}"
        )
    found = check_segment_storage(storage, WEEKLY, is_write_only=True)
    assert (found.level, found.subject) == (level, "memory")
    assert text in found.text and action in found.action
    storage.failures.clear()
    assert len(list(storage.list())) == ("delete" in denied)


def test_required_retention_covers_window_plus_snapshot_interval() -> None:
    assert required_segment_retention_days(WEEKLY) == 3 + 7
    assert (
        required_segment_retention_days(Backup(schedule="0 * * * *", continuous=Continuous()))
        == 7 + 1
    )


def test_segments_are_checked_only_with_continuous_backup(tmp_path: Path) -> None:
    (tmp_path / "backups").mkdir()
    near = Storage("local", "near", path=tmp_path / "near")
    (tmp_path / "near").mkdir()
    for continuous, count in ((None, 0), (Continuous(), 1)):
        backup = Backup(storage=(near,), continuous=continuous)
        config = Config(node=Node(name="n1", data_dir=tmp_path), backup=backup)
        found = [
            each
            for each in examine_backup_setup(config, SystemClock())
            if "changes can" in each.text
        ]
        assert [each.subject for each in found] == ["near"] * count


def test_doctor_does_not_list_the_stored_segments() -> None:
    storage = VersionedStorage("far")
    for number in range(50):
        storage.put_bytes(f"heroctl-{'f' * 12}-r{number:012}.piece", b"x")
    assert check_segment_storage(storage, Backup()).level == "ok"
    assert storage.counts["listed"] == 1
