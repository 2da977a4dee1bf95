"""Tests that a restore test covers the snapshot and all later changes."""

from __future__ import annotations

from base64 import b64encode
from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.backup.inventory.destination_contents import reconcile
from heroctl_core.backup.naming.names import SkipMarker
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.naming.ownership import Owner
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.errors import StorageUnavailable
from heroctl_core.node.backups.scratch_node import ScratchReplayer
from heroctl_core.recovery.applying.target import RestoreTestResult
from heroctl_core.recovery.restore_tests.runner import RestoreTestRunner
from heroctl_core.scratch_process import restore_and_verify
from heroctl_core.services.backup_records.backup_records import (
    Copy,
    CopyState,
    RestoreTest,
    Verdict,
)
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.snapshot.archive import outline
from tests.harness.clock import ManualClock
from tests.harness.in_memory.bucket import Bucket, get_timeline_id, restore
from tests.harness.in_memory.changing_cluster import KEY, ChangingCluster
from tests.harness.in_memory.memory_storage import MemoryStorage
from tests.harness.in_memory.replicator import InMemoryReplicator

WEEK_MS = 7 * 24 * 3600 * 1000


class InProcessTarget:
    """A restore test target that restores in this process."""

    name = "here"

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.revision = 0

    def test_archive(self, archive: Path) -> RestoreTestResult:
        self.revision = outline(archive).manifest.header.revision
        return restore_and_verify(archive, [KEY], self.folder)

    def close(self) -> None:
        """Do nothing."""


@pytest.mark.process
@pytest.mark.parametrize(("has_hole", "is_skipped"), [(False, False), (True, False), (True, True)])
def test_later_changes_are_tested_and_a_gap_fails(
    tmp_path: Path, *, has_hole: bool, is_skipped: bool
) -> None:
    cluster = ChangingCluster()
    near = MemoryStorage("near")
    changes = MemoryStorage("near")
    cluster.apply_random_changes(60)
    cluster.save(file := tmp_path / "snapshot")
    near.put(build_archive_record(found := outline(file)).name, file, build_metadata(found))
    cluster.time_ms += WEEK_MS
    segments = []
    for _ in range(5):
        cluster.apply_random_changes(10)
        segments.append((cluster.store_segment(), cluster.machine.revision))
    if has_hole:
        del cluster.files[segments[3][0]]
    cluster.upload(changes)
    if is_skipped:  # Continuous backup was off.
        marker = SkipMarker(get_timeline_id(cluster), segments[2][1], segments[3][1])
        changes.put_bytes(marker.name, b"")
    is_lost = has_hole and not is_skipped
    (key := tmp_path / "key").write_bytes(b64encode(b"k" * 32))
    key.chmod(0o600)
    done, target = run_restore_test(tmp_path, near, changes, key)
    assert done.verdict is (Verdict.FAILED if is_lost else Verdict.PASSED), done.error
    assert [check.passed for check in done.checks].count(False) == is_lost
    assert done.checks[0].name == "changes"
    assert target.revision == segments[2 if has_hole else 4][1]


@pytest.mark.process
@pytest.mark.parametrize("has_own", [True, False])
def test_snapshot_of_another_timeline_is_not_tested(tmp_path: Path, *, has_own: bool) -> None:
    """A copy of the cluster stored the newest snapshot, and retention put it on record."""
    clock = ManualClock(1_900_000_000_000)
    keyring = Keyring.create()
    replicator = InMemoryReplicator(clock)
    far = Bucket(tmp_path)
    cluster = ChangingCluster()
    backups = Catalogue(replicator, lambda: keyring).backups
    status = replicator.status()
    cluster.cluster_id = status.cluster_id
    cluster.lineage = ((1, replicator.restore_id),)
    cluster.apply_random_changes(5)
    own = far.store_snapshot(cluster) if has_own else None
    copy = restore(cluster, 7, 10_000)
    copy.cluster_id = status.cluster_id
    copy.time_ms += WEEK_MS
    copy.apply_random_changes(5)
    foreign = far.store_snapshot(copy)
    reconcile(backups, far.snapshots, Owner(cluster.name, status.cluster_id), clock.time_ms())
    assert backups.archives()[0].name == foreign
    (tmp_path / "node").mkdir()
    target = InProcessTarget(tmp_path / "node")
    drills = RestoreTestRunner(replicator, backups, [far.snapshots], target, tmp_path, clock, "n1")
    done = drills.run(clock.time_ms())
    assert done.archive == own
    assert done.verdict is (Verdict.PASSED if has_own else Verdict.CANNOT_TEST), done.error


def test_highest_revision_is_tested_although_the_clock_went_back(tmp_path: Path) -> None:
    clock = ManualClock(1_900_000_000_000)
    keyring = Keyring.create()
    replicator = InMemoryReplicator(clock)
    far = Bucket(tmp_path)
    cluster = ChangingCluster()
    backups = Catalogue(replicator, lambda: keyring).backups
    status = replicator.status()
    cluster.cluster_id = status.cluster_id
    cluster.lineage = ((1, replicator.restore_id),)
    for cluster.clock_offset_ms in (WEEK_MS, 0):
        cluster.apply_random_changes(5)
        newest = far.store_snapshot(cluster)
    reconcile(backups, far.snapshots, Owner(cluster.name, status.cluster_id), clock.time_ms())
    drills = RestoreTestRunner(replicator, backups, [far.snapshots], None, tmp_path, clock, "n1")
    assert drills.run(clock.time_ms()).archive == newest


def test_unlisted_segments_give_no_verdict(tmp_path: Path) -> None:
    """A pass would claim that changes are restorable which the test has never seen."""
    cluster = ChangingCluster()
    near = MemoryStorage("near")
    changes = MemoryStorage("near")
    cluster.apply_random_changes(60)
    cluster.save(file := tmp_path / "snapshot")
    near.put(build_archive_record(found := outline(file)).name, file, build_metadata(found))
    changes.failures["list"] = StorageUnavailable("near: no answer")
    result, _ = run_restore_test(tmp_path, near, changes, tmp_path / "key")
    assert (result.verdict, result.error) == (Verdict.ERROR, "near: no answer")


def run_restore_test(
    folder: Path, near: MemoryStorage, changes: MemoryStorage, key: Path
) -> tuple[RestoreTest, InProcessTarget]:
    """Test the newest snapshot and return the record and the target."""
    clock = ManualClock(1_790_000_000_000)
    keyring = Keyring.create()
    replicator = InMemoryReplicator(clock)
    backups = Catalogue(replicator, lambda: keyring).backups
    kept = replace(
        build_archive_record(outline(folder / "snapshot")), copies={"near": Copy(CopyState.OK, 1)}
    )
    backups._change_archive(kept.name, lambda _: kept)
    (spool := folder / "spool").mkdir()
    (folder / "node").mkdir()
    drills = RestoreTestRunner(
        replicator,
        backups,
        [near],
        target := InProcessTarget(folder / "node"),
        spool,
        clock,
        "n1",
        changes=[changes],
        adds_changes=ScratchReplayer([key]),
    )
    return drills.run(clock.time_ms()), target
