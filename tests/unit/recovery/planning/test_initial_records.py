"""The records of a new generation: the hold on older backups, and what the restore listed."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core import ControlPlane, generate_key_file, limits
from heroctl_core import restore as restore_directory
from heroctl_core.config.model import Backup, Keep
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.recovery.planning.initial_records import limit_seen_revisions
from heroctl_core.services.backup_records.declarations import HOLD, MISSED_WRITES
from heroctl_core.services.backup_records.record_types import MissedWrites
from heroctl_core.snapshot.archive import outline
from heroctl_core.state.rows import BACKUPS
from tests.harness.backups.restores import restore
from tests.harness.backups.stopped_nodes import StoppedNode


def enable_backups(plane: ControlPlane, key: Path, keep: Keep) -> None:
    block = Backup(enabled=True, keep=keep, encryption_key_file=(key,))
    plane.reload(replace(plane.config, backup=block))


@pytest.mark.process
def test_stored_policy_survives_repeated_restores(tmp_path: Path) -> None:
    generate_key_file(key := tmp_path / "key")
    policy = RetentionPolicy(30, 3, Keep(yearly=3))
    new = tmp_path / "new"
    with ControlPlane.open(data_dir=tmp_path / "lost", key_file=key) as plane:
        plane.snapshot.save(without_policy := tmp_path / "without-policy")
        enable_backups(plane, key, policy.keep)
        plane.snapshot.save(with_policy := tmp_path / "with-policy")
    assert outline(without_policy).manifest.header.retention is None
    for archive in (with_policy, without_policy):
        restore_directory(archive, data_dir=new, key_file=key, confirm_cluster="heroctl")
    with ControlPlane.open(data_dir=new, key_file=key) as plane:
        hold = plane.backups.retention_hold()
        assert hold is not None and (hold.generation, hold.policy) == (2, policy)
        enable_backups(plane, key, Keep())
        plane.snapshot.save(tmp_path / "next")
    assert outline(tmp_path / "next").manifest.header.retention == policy


def test_restore_over_the_same_cluster_holds_nothing(node: StoppedNode, archive: Path) -> None:
    restore(archive, node.local())
    assert node.view().get(BACKUPS, HOLD.name) is None


def test_record_fits_after_a_thousand_deploys_and_reports_no_listed_write() -> None:
    stored = {str(generation): generation * 10**10 for generation in range(1, 1001)}
    restored = stored["800"]
    seen = limit_seen_revisions(stored, restored)
    record = MissedWrites("shop", "ab" * 6, 2, restored, 10**15, seen, is_continuous=True)
    assert len(MISSED_WRITES.encode(record)) < limits.BACKUP_RECORD_BYTES
    assert not any(record.is_missed(int(name), revision) for name, revision in stored.items())
