"""A recovery gives an older state than the requested one only if the caller accepts the loss."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any, BinaryIO

import pytest

from heroctl_core.backup.inventory.catalog import Location
from heroctl_core.backup.storage.base import ObjectHead, ProgressCallback, no_progress
from heroctl_core.backup.storage.s3_errors import S3ErrorResponse, classify_error_response
from heroctl_core.config.model import Cluster, Config, Storage
from heroctl_core.errors import (
    HeroctlError,
    PermissionMissing,
    RecoveryError,
    StorageDenied,
    StorageError,
    StorageUnavailable,
)
from heroctl_core.recovery.source import discovery
from heroctl_core.recovery.source.chain import RecoveryTarget
from heroctl_core.recovery.source.replay import load_snapshot_for_replay
from heroctl_core.recovery.source.repository import BackupRepository
from heroctl_core.recovery.source.request import RecoveryRequest
from heroctl_core.recovery.source.shortfalls import Shortfall, refuse_older_state
from heroctl_core.state.commands import PutNode
from tests.harness.in_memory.bucket import Bucket, VersionedStorage, get_timeline_id, restore
from tests.harness.in_memory.changing_cluster import KEY, ChangingCluster

HOUR_MS = 3_600_000
ERRORS = [StorageDenied("far: in Glacier", hint="thaw it"), StorageUnavailable("far: 503")]


class ShortfallSite:
    """A cluster whose first snapshot is in the node's own directory and at `far`."""

    def __init__(self, directory: Path) -> None:
        self.own, self.near, self.far = (Bucket(directory, n) for n in ("local@a", "near", "far"))
        self.cluster = ChangingCluster()
        self.put("base")
        self.own.store_snapshot(self.cluster)
        self.snapshot = self.far.store_snapshot(self.cluster)
        self.locations = [Location(self.own.snapshots), self.far.location]
        self.is_continuous = True
        self.storages: list[Storage] = []
        self.loss = ""

    def put(self, name: str) -> None:
        self.cluster.time_ms += 10_000
        assert self.cluster.apply_command(PutNode(name, "10.0.0.1", {}, {}))

    def write(self, name: str) -> str:
        self.put(name)
        return self.far.store_segment(self.cluster)

    def add_near(self) -> None:
        self.near.store_snapshot(self.cluster)
        self.locations.append(self.near.location)

    def recover(self, **request: Any) -> str:
        """Return the names of the rows that were written after the first snapshot."""
        repository = BackupRepository(
            self.locations, "shop", [KEY], is_continuous=self.is_continuous, _storages=self.storages
        )
        with repository.recover(RecoveryRequest(**request)) as state:
            self.loss = "\n".join(state.possible_loss)
            rows = load_snapshot_for_replay(state.path, [KEY]).tables["nodes"].view()
        return "".join(sorted({name for name, _ in rows.items()} - {"base"}))

    def refuse(self, **request: Any) -> HeroctlError:
        with pytest.raises((StorageError, RecoveryError)) as refused:
            self.recover(**request)
        return refused.value


def fail_object(storage: VersionedStorage, failing: str, error: StorageError) -> None:
    get_object = storage._get_object

    def get_or_fail(operation: str, name: str) -> tuple[bytes, ObjectHead]:
        if name == failing:
            raise error
        return get_object(operation, name)

    storage._get_object = get_or_fail  # type: ignore[method-assign]


def fail_download(storage: VersionedStorage, failing: str, error: StorageError) -> None:
    """Fail the download of one snapshot, although its manifest can be read."""
    get = storage.get

    def get_or_fail(name: str, sink: BinaryIO, progress: ProgressCallback = no_progress) -> None:
        if name == failing:
            raise error
        get(name, sink, progress)

    storage.get = get_or_fail  # type: ignore[method-assign]


@pytest.fixture
def site(tmp_path: Path) -> ShortfallSite:
    return ShortfallSite(tmp_path)


TARGETS: list[Callable[[ShortfallSite], dict[str, int]]] = [
    lambda _: {},
    lambda site: {"at_ms": site.cluster.time_ms + HOUR_MS},
    lambda site: {"before": site.cluster.machine.revision + 1},
]


@pytest.mark.slow
@pytest.mark.parametrize("target", TARGETS, ids=["latest", "at", "before"])
@pytest.mark.parametrize("error", ERRORS, ids=["denied", "unavailable"])
@pytest.mark.parametrize("fault", ["snapshots", "segments", "segment", "snapshot"])
def test_unreadable_backup_is_named_and_needs_allow_older(
    site: ShortfallSite,
    target: Callable[[ShortfallSite], dict[str, int]],
    error: StorageError,
    fault: str,
) -> None:
    name = site.write("a")
    if fault == "segment":
        fail_object(site.far.segments, name, error)
    elif fault == "snapshot":
        site.far.segments.delete(name)
        fail_object(site.far.snapshots, name := site.far.store_snapshot(site.cluster), error)
    else:
        name = "far"
        site.far.segments.failures["list"] = error
        getattr(site.far, fault).failures["list"] = error
    refusal = site.refuse(**target(site))
    assert type(refusal) is type(error) and name in refusal.message
    is_transient = isinstance(error, StorageUnavailable) and fault != "snapshots"
    assert ("--allow-older" in str(refusal.hint)) != is_transient
    assert ("repeat this command" in str(refusal.hint)) == is_transient
    assert (error.hint or "") in str(refusal.hint)
    assert site.recover(**target(site), allow_older=True) == ""
    assert name in site.loss


@pytest.mark.parametrize("fault", ["damaged", "damaged tail", "missing"])
def test_latest_state_behind_a_gap_needs_allow_older(site: ShortfallSite, fault: str) -> None:
    site.add_near()
    site.write("a")
    name = site.write("b")
    if fault != "damaged tail":
        site.write("c")
    if fault == "missing":
        site.far.segments.delete(name)
    else:
        site.far.segments.damage(name, b"noise")
    assert ("changes are missing" if fault == "missing" else name) in site.refuse().message
    assert site.recover(allow_older=True) == "a"
    assert "changes are missing after revision 3" in site.loss


def test_damaged_newest_snapshot_needs_allow_older(site: ShortfallSite) -> None:
    site.put("a")
    site.far.snapshots.damage(name := site.far.store_snapshot(site.cluster), b"noise")
    assert name in site.refuse().message


def test_exact_target_and_other_destination_are_never_blocked(site: ShortfallSite) -> None:
    site.add_near()
    site.write("a")
    at_ms = site.cluster.machine.time_ms
    revision = site.cluster.machine.revision
    site.write("b")
    site.near.snapshots.failures["list"] = PermissionMissing("near: write-only")
    for request in ({"at_ms": at_ms}, {"before": revision + 1}):
        assert (site.recover(**request), site.loss) == ("a", "")
    assert (site.recover(destination="far"), site.loss) == ("ab", "")


def test_only_the_latest_state_proceeds_beside_a_declared_write_only_destination(
    site: ShortfallSite,
) -> None:
    site.add_near()
    site.write("a")
    site.near.snapshots.failures["list"] = StorageUnavailable("near: no answer")
    site.storages = [Storage("local", name="near", path=Path("near"), write_only=True)]
    assert "--allow-older" in site.refuse().hint
    site.near.snapshots.failures["list"] = PermissionMissing("near: write-only")
    declared, site.storages = site.storages, []
    assert "--allow-older" in site.refuse().hint
    site.storages = declared
    assert site.recover() == "a"
    assert site.loss.startswith("near: write-only; it may have writes after revision 3")
    assert "near" in site.refuse(at_ms=site.cluster.time_ms + HOUR_MS).message
    site.far.snapshots.delete(site.snapshot)
    assert "near" in site.refuse().message, "a destination without snapshots proves nothing"


def test_empty_mount_point_is_not_taken_for_a_complete_destination(site: ShortfallSite) -> None:
    site.far.snapshots.delete(site.snapshot)
    assert "no snapshot of this cluster at far" in site.refuse().message
    assert site.recover(destination="local@a") == ""


def test_changes_need_not_be_listable_without_continuous_backup(site: ShortfallSite) -> None:
    site.is_continuous = False
    site.far.segments.failures["list"] = PermissionMissing("far: denied")
    assert (site.recover(), site.loss) == ("", "")
    site.far.segments.failures["list"] = StorageDenied("far: the credentials have expired")
    assert "expired" in site.refuse().message


@pytest.mark.parametrize("error", ERRORS, ids=["denied", "unavailable"])
def test_error_of_one_snapshot_does_not_affect_the_others(
    site: ShortfallSite, error: StorageError
) -> None:
    site.locations = [site.far.location]
    site.put("a")
    needed = site.far.store_snapshot(site.cluster)
    at_ms = site.cluster.time_ms + 5000
    site.put("b")
    site.far.store_snapshot(site.cluster)
    fail_object(site.far.snapshots, site.snapshot, error)
    fail_object(site.far.snapshots, needed, error)
    assert (site.recover(), site.loss) == ("ab", "")
    assert needed in site.refuse(at_ms=at_ms).message


def test_unreadable_snapshot_of_a_replaced_timeline_does_not_block(site: ShortfallSite) -> None:
    rehearsal = restore(site.cluster, 7, 10_000)
    fail_object(site.far.snapshots, name := site.far.store_snapshot(rehearsal), ERRORS[0])
    assert name in site.refuse().message
    site.cluster.replaces = {get_timeline_id(rehearsal): 10_000}
    site.put("a")
    site.far.store_snapshot(site.cluster)
    assert site.recover() == "a"


def test_time_does_not_select_a_rehearsal_because_the_real_snapshot_is_unreadable(
    site: ShortfallSite,
) -> None:
    site.is_continuous = False
    site.locations = [site.far.location]
    rehearsal = restore(site.cluster, 7, 10_000)
    rehearsal.time_ms += 10_000
    rehearsal.apply_random_changes(1)
    site.far.store_snapshot(rehearsal)
    real = restore(site.cluster, 8, 20_000)
    real.lineage = (*site.cluster.lineage, (3, "08" * 8))
    real.time_ms += 2 * HOUR_MS
    real.apply_random_changes(1)
    site.far.store_snapshot(real)
    fail_object(site.far.snapshots, site.snapshot, ERRORS[0])
    assert site.snapshot in site.refuse(at_ms=site.cluster.time_ms + HOUR_MS).message


def test_unreadable_segment_blocks_if_its_timeline_continued_after_it_was_replaced(
    site: ShortfallSite,
) -> None:
    """Two clusters were restored from one backup, and the replaced one kept taking writes."""
    rival = restore(site.cluster, 8, 20_000)
    rival.lineage = (*site.cluster.lineage, (3, "08" * 8))
    site.cluster = restore(site.cluster, 7, 10_000)
    rival.apply_random_changes(3)
    fail_object(site.far.segments, site.far.store_segment(rival), ERRORS[1])
    site.cluster.replaces = {get_timeline_id(rival): rival.machine.revision}
    site.put("a")
    site.far.store_snapshot(site.cluster)
    assert site.recover() == "a"
    rival.apply_random_changes(3)
    name = site.far.store_segment(rival)
    fail_object(site.far.segments, name, ERRORS[1])
    assert name in site.refuse().message


@pytest.mark.parametrize("error", ERRORS, ids=["denied", "unavailable"])
def test_failed_download_does_not_decide_between_conflicting_timelines(
    site: ShortfallSite, error: StorageError
) -> None:
    """Accepting an older state does not mean accepting the state of another history."""
    names = []
    for seed in (7, 8):
        recovered = restore(site.cluster, seed, 10_000)
        names.append(site.far.store_snapshot(recovered))
    fail_download(site.far.snapshots, names[0], error)
    assert "conflicting timelines" in site.refuse(allow_older=True).message


def test_no_hint_leads_to_a_state_that_a_restore_abandoned(site: ShortfallSite) -> None:
    good = site.cluster.copy(1)
    site.write("mistake")
    site.cluster = restore(good, 7, 10_000)
    site.write("a")
    hints = [site.refuse().hint]
    site.put("b")
    site.far.store_snapshot(site.cluster)
    hints.append(site.refuse(before=10_001).hint)
    for hint in map(str, hints):
        assert "--before" not in hint and "--allow-older" not in hint


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["snapshot", "listing", "unmounted"])
@pytest.mark.parametrize("target", ["at_ms", "before"])
def test_outage_does_not_decide_between_clusters_with_one_name(
    site: ShortfallSite, target: str, fault: str
) -> None:
    other = ChangingCluster(5)
    other.cluster_id = "d2" * 16
    name = site.near.store_snapshot(other)
    site.locations.append(replace(site.near.location, is_directory=True))
    site.write("a")
    targets = {"at_ms": site.cluster.machine.time_ms, "before": site.cluster.machine.revision + 1}
    request = {target: targets[target]}
    site.write("b")
    other.time_ms += HOUR_MS
    other.apply_random_changes(20)
    site.far.store_snapshot(other)  # This one is after the target, so it does not conflict.
    if fault == "snapshot":
        site.near.store_snapshot(site.cluster)
        fail_object(site.near.snapshots, name, ERRORS[1])
    elif fault == "listing":
        site.near.snapshots.failures["list"] = ERRORS[1]
    else:
        site.near.snapshots.delete(name)
    assert "cluster d2d2d2d2d2d2 is also called shop" in site.refuse(**request).message
    assert site.recover(**request, timeline=get_timeline_id(site.cluster)) == "a"
    assert site.recover(**request, cluster_id=site.cluster.cluster_id) == "a"


@pytest.mark.parametrize(("unlisted", "is_offered"), [(None, True), ("far", False)])
def test_backup_is_not_offered_for_a_destination_that_cannot_be_listed(
    unlisted: str | None, is_offered: bool
) -> None:
    shortfall = Shortfall(PermissionMissing("access denied"), unlisted)
    with pytest.raises(StorageDenied) as refusal:
        refuse_older_state(shortfall, 7, RecoveryTarget(), is_abandoned=False, is_in_cluster=True)
    assert ("heroctl backup run" in str(refusal.value.hint)) == is_offered


@pytest.mark.parametrize("fault", ["snapshot", "segments", "segment"])
def test_credentials_that_expire_during_recover_are_to_be_renewed(
    site: ShortfallSite, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    response = S3ErrorResponse(400, "ExpiredToken")
    error = classify_error_response("far", "s3://far/", "get_object", response).error
    segment = site.write("a")
    if fault == "snapshot":
        fail_download(site.far.snapshots, site.snapshot, error)
    elif fault == "segments":
        site.far.segments.failures["list"] = error
    else:
        fail_object(site.far.segments, segment, error)
    monkeypatch.setattr(discovery, "open_locations", lambda _: [site.far.location])
    repository = discovery.DiscoveringRepository(Config(Cluster("shop")), [KEY])
    with pytest.raises(StorageDenied) as refusal, repository.recover(RecoveryRequest()):
        pass
    hint = str(refusal.value.hint)
    assert hint.startswith("renew the credentials, then repeat this command")
    assert ("; or only if the credentials cannot be renewed" in hint) is (fault != "snapshot")
    assert "config share" not in hint and "--allow-older" not in hint
