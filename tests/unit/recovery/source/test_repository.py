"""`BackupRepository` returns the requested state or refuses, from real archives and segments."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.backup.inventory.catalog import Catalog, read_header
from heroctl_core.backup.naming.names import build_segment_name
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.base.clock import SystemClock, rfc3339
from heroctl_core.base.recorded_phrases import ENDS_WITH_BEFORE_OPTION
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import (
    ObjectMissing,
    RecoveryError,
    StorageUnavailable,
    UnsupportedVersion,
    UsageError,
    WrongKey,
)
from heroctl_core.recovery.source.downloads import Reporter
from heroctl_core.recovery.source.replay import load_snapshot_for_replay
from heroctl_core.recovery.source.repository import BackupRepository
from heroctl_core.recovery.source.request import RecoveryRequest
from heroctl_core.snapshot.archive import outline
from heroctl_core.snapshot.change_segment import SegmentHeader
from heroctl_core.state.commands import PutNode
from heroctl_core.values.backups import ClusterPosition
from tests.harness.in_memory.bucket import Bucket, get_timeline_id, restore
from tests.harness.in_memory.changing_cluster import KEY, ChangingCluster

HOUR_MS = 3_600_000


def put(cluster: ChangingCluster, name: str) -> int:
    """Write a row that identifies the state, and return the time of the write."""
    cluster.time_ms += 1000
    assert cluster.apply_command(PutNode(name, "10.0.0.1", {}, {}))
    return cluster.machine.time_ms


class RepositorySite:
    """A cluster with one snapshot in `far`, and an empty destination `near`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.near = Bucket(directory, "near")
        self.far = Bucket(directory, "far")
        self.cluster = ChangingCluster()
        put(self.cluster, "base")
        self.snapshot = self.far.store_snapshot(self.cluster)
        self.name = "shop"
        self.position: ClusterPosition | None = None
        self.flushes: list[bool] = []
        self.warnings = ""

    def write(self, name: str, cluster: ChangingCluster | None = None) -> str:
        """Write a row, store it in `far`, and return the name of the segment."""
        put(cluster or self.cluster, name)
        return self.far.store_segment(cluster or self.cluster)

    def run(self, **changes: Any) -> None:
        """Let the repository see a running cluster."""
        cluster = self.cluster
        machine = self.cluster.machine
        position = ClusterPosition(cluster.cluster_id, cluster.lineage, machine.epoch)
        self.position = replace(position, **{"revision": machine.revision, **changes})

    def recover(self, **request: Any) -> set[str]:
        """Return the names of the rows in the recovered state."""

        def locate(flush: bool) -> ClusterPosition | None:
            self.flushes.append(flush)
            return self.position

        locations = [self.near.location, self.far.location]
        repository = BackupRepository(
            locations, self.name, [KEY], is_continuous=True, locate=locate
        )
        with repository.recover(RecoveryRequest(**request)) as state:
            self.warnings = "\n".join(state.warnings)
            rows = load_snapshot_for_replay(state.path, [KEY]).tables["nodes"].view()
        assert not state.path.exists()
        return {name for name, _ in rows.items()} - {"base"}

    def rehearse(self, *, records: bool = True) -> ChangingCluster:
        """Restore the cluster elsewhere, and let that copy write to the same destination."""
        copy = restore(self.cluster, 7, 10_000)
        copy.replaces = (
            {get_timeline_id(self.cluster): self.cluster.machine.revision} if records else {}
        )
        put(copy, "restored")
        self.far.store_snapshot(copy)
        return copy


@pytest.fixture
def site(tmp_path: Path) -> RepositorySite:
    return RepositorySite(tmp_path)


def lose_last_segment(site: RepositorySite) -> None:
    """Store the rows a and b for a running cluster, and delete the segment that has b."""
    site.write("a")
    segment = site.write("b")
    site.run(uploaded={"far": site.cluster.machine.revision})
    assert site.recover() == {"a", "b"}
    site.far.location.segments.delete(segment)


@pytest.mark.parametrize("prefer_running", [True, False])
def test_latest_state_is_refused_if_the_running_cluster_stored_more(
    site: RepositorySite, prefer_running: bool
) -> None:
    lose_last_segment(site)
    revision = site.cluster.machine.revision
    with pytest.raises(RecoveryError, match=f"stored revision {revision} at far") as refusal:
        site.recover(prefer_running=prefer_running)
    assert f"--before {revision}" in refusal.value.hint
    assert ENDS_WITH_BEFORE_OPTION.search(refusal.value.hint)
    assert site.recover(prefer_running=prefer_running, allow_older=True) == {"a"}
    assert f"the backups end at revision {revision - 1}" in site.warnings


def test_lost_last_segment_does_not_affect_earlier_states(site: RepositorySite) -> None:
    lose_last_segment(site)
    assert site.recover(before=site.cluster.machine.revision) == {"a"}
    assert site.recover(snapshot_only=True) == set()


def test_naming_a_snapshot_of_the_only_history_does_not_hide_the_loss(site: RepositorySite) -> None:
    lose_last_segment(site)
    with pytest.raises(RecoveryError, match="but the backups end at"):
        site.recover(timeline=site.snapshot)


def test_history_that_is_chosen_by_a_snapshot_may_end_below_the_running_one(
    site: RepositorySite,
) -> None:
    reverted = site.cluster.copy(3)
    put(site.cluster, "a")
    put(site.cluster, "b")
    chosen = site.far.store_snapshot(site.cluster)
    reverted.time_ms = site.cluster.time_ms + HOUR_MS
    put(reverted, "reverted")
    site.far.store_snapshot(reverted)
    site.run(uploaded={"far": site.cluster.machine.revision + 1})
    assert site.recover(timeline=chosen) == {"a", "b"}


@pytest.mark.parametrize("prefer_running", [True, False])
def test_latest_state_is_refused_if_the_whole_running_timeline_is_lost(
    site: RepositorySite, prefer_running: bool
) -> None:
    site.write("a")
    previous = get_timeline_id(site.cluster)
    site.cluster = restore(site.cluster, 7, 10_000)
    site.run(uploaded={"far": site.cluster.machine.revision})
    with pytest.raises(RecoveryError, match="but the backups end at"):
        site.recover(prefer_running=prefer_running)
    assert site.recover(prefer_running=prefer_running, allow_older=True) == {"a"}
    assert "is from before a later restore" in site.warnings
    assert site.recover(prefer_running=prefer_running, timeline=previous) == {"a"}


@pytest.mark.parametrize("prefer_running", [True, False])
def test_abandoned_timeline_does_not_stand_in_for_the_lost_running_one(
    site: RepositorySite, prefer_running: bool
) -> None:
    abandoned = get_timeline_id(site.rehearse())
    site.cluster = restore(site.cluster, 8, 20_000)
    site.cluster.lineage = (site.cluster.lineage[0], (3, site.cluster.lineage[1][1]))
    site.run(uploaded={"far": site.cluster.machine.revision})
    with pytest.raises(RecoveryError, match="but the backups end at"):
        site.recover(prefer_running=prefer_running)
    assert site.recover(prefer_running=prefer_running, timeline=abandoned) == {"restored"}


def test_emptied_bucket_that_had_more_is_refused(site: RepositorySite) -> None:
    site.write("a")
    site.run(uploaded={"near": site.cluster.machine.revision + 1})
    with pytest.raises(RecoveryError, match="at near, but the backups end at"):
        site.recover()
    assert site.recover(allow_older=True) == {"a"}
    assert "at near, but the backups end at" in site.warnings


def test_revision_at_another_destination_or_timeline_is_not_expected(site: RepositorySite) -> None:
    site.write("a")
    higher = site.cluster.machine.revision + 1
    site.run(uploaded={"near": higher})
    assert site.recover(destination="far") == {"a"}
    site.run(uploaded={"far": higher}, lineage=((1, "f" * 32),))
    assert site.recover(prefer_running=False) == {"a"}


def test_latest_state_is_assembled_from_all_destinations(site: RepositorySite) -> None:
    site.write("a")
    put(site.cluster, "b")
    site.near.store_segment(site.cluster)
    assert site.recover() == {"a", "b"}
    assert site.recover(destination="far") == {"a"}
    assert not site.warnings


def test_wrong_clock_does_not_make_a_snapshot_newer(site: RepositorySite) -> None:
    site.cluster.clock_offset_ms = 900 * 24 * HOUR_MS
    put(site.cluster, "a")
    site.near.store_snapshot(site.cluster)
    site.cluster.clock_offset_ms = 0
    put(site.cluster, "b")
    site.far.store_snapshot(site.cluster)
    assert site.recover() == {"a", "b"}


def test_rehearsal_conflicts_with_a_production_segment(site: RepositorySite) -> None:
    rehearsal = site.rehearse()
    assert site.recover() == {"restored"}
    site.write("real")
    with pytest.raises(RecoveryError, match="2 conflicting timelines") as refused:
        site.recover()
    assert get_timeline_id(site.cluster) in str(refused.value)
    assert site.recover(timeline=get_timeline_id(site.cluster)) == {"real"}
    assert site.recover(timeline=site.snapshot) == {"real"}
    assert site.recover(timeline=get_timeline_id(rehearsal)) == {"restored"}
    site.cluster.replaces = {get_timeline_id(rehearsal): rehearsal.machine.revision}
    site.far.store_snapshot(site.cluster)
    assert site.recover() == {"real"}
    assert not site.warnings


@pytest.mark.parametrize("records", [True, False])
def test_rehearsal_does_not_win_when_production_has_lost_its_snapshots(
    site: RepositorySite, *, records: bool
) -> None:
    site.write("early")
    rehearsal = site.rehearse(records=records)
    site.far.snapshots.delete(site.snapshot)
    assert site.recover() == {"early", "restored"}, "so far it is an ordinary recovery"
    site.cluster.time_ms += HOUR_MS
    site.write("real")
    for request in ({}, {"at_ms": site.cluster.time_ms}):
        with pytest.raises(RecoveryError, match="2 conflicting timelines") as refused:
            site.recover(**request)
        assert re.search(rf"{get_timeline_id(site.cluster)} \(no snapshot", str(refused.value))
    assert site.recover(timeline=get_timeline_id(rehearsal)) == {"early", "restored"}


def test_latest_state_is_refused_if_it_replaces_the_running_cluster(site: RepositorySite) -> None:
    """Production has stored nothing since the rehearsal, but it answers."""
    rehearsal = site.rehearse()
    site.run()
    with pytest.raises(RecoveryError, match="2 conflicting timelines"):
        site.recover(prefer_running=False)
    assert site.recover(prefer_running=False, timeline=get_timeline_id(rehearsal)) == {"restored"}
    assert not any(site.flushes)


def test_unreachable_snapshot_is_skipped_only_if_segments_replace_it(site: RepositorySite) -> None:
    put(site.cluster, "a")
    site.near.store_snapshot(site.cluster)
    site.near.snapshots.failures["head"] = StorageUnavailable("near: no answer")
    with pytest.raises(StorageUnavailable, match="near: no answer") as refused:
        site.recover()
    assert "repeat this command" in str(refused.value.hint)
    assert site.recover(destination="far") == set()
    site.far.store_segment(site.cluster)
    assert site.recover() == {"a"}


def test_wrong_digest_in_the_metadata_does_not_condemn_an_intact_snapshot(
    site: RepositorySite,
) -> None:
    (file := site.directory / "copy").write_bytes(
        site.far.snapshots.read_start(site.snapshot, 10**6)
    )
    site.far.snapshots.put(site.snapshot, file, {"sha256": "0" * 64})
    assert site.recover() == set()
    assert not site.warnings


def test_time_inside_the_last_segment_reveals_an_unrecorded_conflict(site: RepositorySite) -> None:
    site.rehearse(records=False)
    site.write("soon")
    assert site.recover() == {"restored"}
    site.cluster.time_ms += HOUR_MS
    site.write("later")
    with pytest.raises(RecoveryError, match="conflicting timelines"):
        site.recover()


def test_two_clusters_of_one_name_are_never_mixed(site: RepositorySite) -> None:
    other = ChangingCluster(1)
    other.cluster_id = "fe" * 16
    put(other, "other")
    site.far.store_snapshot(other)
    site.write("a")
    with pytest.raises(UsageError, match="2 clusters called shop: c1c1c1c1c1c1, fefefefefefe"):
        site.recover()
    assert site.recover(cluster_id="fefefefe") == {"other"}
    site.run()
    assert site.recover() == {"a"}
    with pytest.raises(UsageError, match="2 clusters"):
        site.recover(prefer_running=False)


def test_snapshot_with_a_bad_seal_neither_conflicts_nor_replaces(site: RepositorySite) -> None:
    """Its manifest claims to replace the timeline that really is the latest."""
    newest = site.rehearse(records=False)
    assert site.recover() == {"restored"}
    claimant = restore(site.cluster, 9, 5000)
    claimant.replaces = {get_timeline_id(newest): 10**6, get_timeline_id(site.cluster): 10**6}
    name = site.near.store_snapshot(claimant)
    data = site.near.snapshots.read_start(name, 10**6)
    site.near.snapshots.damage(name, data[:-2000] + bytes(2000))
    assert site.recover() == {"restored"}
    assert f"{name} at near differs from the snapshot" in site.warnings


def test_outage_during_the_download_does_not_resolve_a_conflict(site: RepositorySite) -> None:
    """The manifest of production was read, so its timeline is known to exist."""
    rehearsal = restore(site.cluster, 7, 10_000)
    rehearsal.replaces = {get_timeline_id(site.cluster): site.cluster.machine.revision}
    site.near.store_snapshot(rehearsal)
    site.write("real")
    site.far.snapshots.failures["head"] = StorageUnavailable("far: no answer")
    with pytest.raises(RecoveryError, match="2 conflicting timelines"):
        site.recover()


def test_state_of_another_cluster_than_the_running_one_has_a_warning(site: RepositorySite) -> None:
    """server.yaml belongs to one cluster, and --addr names another."""
    site.write("a")
    site.run(cluster_id="fe" * 16)
    assert site.recover() == {"a"}
    assert site.warnings == (
        "this state is from cluster c1c1c1c1c1c1, but the running cluster is fefefefefefe"
    )


def test_named_snapshot_is_fetched_from_the_destination_with_an_intact_copy(
    site: RepositorySite,
) -> None:
    intact = site.far.snapshots.read_start(site.snapshot, 10**6)
    site.near.snapshots.put_bytes(site.snapshot, b"no archive")
    repository = BackupRepository([site.near.location, site.far.location], "shop", [KEY])
    assert repository.fetch(site.snapshot, site.directory).read_bytes() == intact
    with pytest.raises(ObjectMissing, match="was not found at near, far"):
        repository.fetch("unknown", site.directory)


def test_damaged_snapshot_is_replaced_by_the_one_before_and_its_changes(
    site: RepositorySite,
) -> None:
    site.write("a")
    site.far.snapshots.damage(name := site.far.store_snapshot(site.cluster), b"no archive")
    site.write("b")
    assert site.recover() == {"a", "b"}
    assert name in site.warnings


def test_snapshot_of_a_newer_release_is_not_skipped(site: RepositorySite) -> None:
    put(site.cluster, "a")
    data = site.far.snapshots.read_start(name := site.far.store_snapshot(site.cluster), 10**6)
    site.far.snapshots.damage(name, re.sub(rb'("format": ?)1', rb"\g<1>9", data, count=1))
    with pytest.raises(UnsupportedVersion):
        site.recover()


def test_segment_under_an_unknown_key_still_shows_a_conflict(site: RepositorySite) -> None:
    site.rehearse()
    site.cluster.key = BackupKey(b"o" * 32)
    site.write("real")
    with pytest.raises(RecoveryError, match="conflicting timelines"):
        site.recover()
    with pytest.raises(WrongKey):
        site.recover(timeline=site.snapshot)


def test_missing_target_is_explained(site: RepositorySite) -> None:
    oldest_ms = site.cluster.machine.time_ms
    site.write("a")
    with pytest.raises(ObjectMissing, match="is before the oldest snapshot at near, far") as error:
        site.recover(at_ms=oldest_ms - 1)
    newest = rfc3339(site.cluster.machine.time_ms)
    assert f"range from {rfc3339(oldest_ms)} to {newest}" in str(error.value.hint)
    assert site.recover(at_ms=oldest_ms) == set()
    with pytest.raises(ObjectMissing) as error:
        site.recover(timeline="unknown")
    assert get_timeline_id(site.cluster) in str(error.value.hint)
    with pytest.raises(ObjectMissing) as error:
        site.recover(destination="near")
    assert "check bucket, prefix and path in backup.storage" in str(error.value.hint)
    site.name = "heroctl"
    with pytest.raises(ObjectMissing) as error:
        site.recover()
    assert error.value.hint == "there are archives of shop: check cluster.name in server.yaml"


def test_unreachable_destination_is_refused_unless_a_loss_is_allowed(site: RepositorySite) -> None:
    site.near.snapshots.failures["list"] = StorageUnavailable("near: no answer")
    with pytest.raises(StorageUnavailable, match="near") as refused:
        site.recover()
    assert "--allow-older" in refused.value.hint
    assert site.recover(allow_older=True) == set()
    assert site.warnings.startswith("near: no answer; it may have writes after revision 2 of ")
    site.far.snapshots.delete(site.snapshot)
    with pytest.raises(StorageUnavailable, match="near"):
        site.recover(allow_older=True)


def test_future_time_is_refused_before_anything_is_flushed(site: RepositorySite) -> None:
    site.run()
    with pytest.raises(UsageError, match="is in the future"):
        site.recover(at_ms=SystemClock().time_ms() + HOUR_MS, allow_older=True)
    assert not site.flushes


def test_only_a_time_or_a_revision_flushes(site: RepositorySite) -> None:
    site.write("a")
    site.recover()
    site.recover(at_ms=site.cluster.time_ms)
    site.recover(before=site.cluster.machine.revision)
    assert site.flushes == [False, True, True]


def test_time_after_the_stored_changes_needs_proof_or_permission(site: RepositorySite) -> None:
    site.write("a")
    stored = site.cluster.machine.revision
    at_ms = put(site.cluster, "pending")
    with pytest.raises(RecoveryError, match=f"stored changes end at revision {stored}") as refused:
        site.recover(at_ms=at_ms)
    assert re.search("start them.*--allow-older", refused.value.hint)
    assert site.recover(at_ms=at_ms, allow_older=True) == {"a"}
    assert f"stored changes end at revision {stored}" in site.warnings
    site.run()
    with pytest.raises(RecoveryError, match="are not stored") as refused:
        site.recover(at_ms=at_ms)
    assert str(refused.value.hint).endswith(f"reached: --before {stored + 1} instead of --at")
    site.far.store_segment(site.cluster)
    assert site.recover(at_ms=at_ms + HOUR_MS) == {"a", "pending"}
    assert not site.warnings


def test_time_between_two_generations_selects_the_recorded_end(site: RepositorySite) -> None:
    site.write("a")
    at_ms = site.cluster.time_ms + 60_000
    successor = restore(site.cluster, 7, 10_000)
    successor.time_ms += HOUR_MS
    successor.replaces = {get_timeline_id(site.cluster): site.cluster.machine.revision + 1}
    put(successor, "later")
    site.far.store_snapshot(successor)
    with pytest.raises(RecoveryError, match="stored changes end"):
        site.recover(at_ms=at_ms)  # The last change that the successor saw is missing.
    site.write("b")
    assert site.recover(at_ms=at_ms) == {"a", "b"}


def test_next_snapshot_shows_that_changes_before_it_were_not_stored(site: RepositorySite) -> None:
    site.write("a")
    at_ms = put(site.cluster, "never sent")
    put(site.cluster, "later")
    site.far.store_snapshot(site.cluster)
    with pytest.raises(RecoveryError, match="are not stored"):
        site.recover(at_ms=at_ms)


def test_snapshot_is_restorable_by_its_listed_time_after_its_segments_expired(
    site: RepositorySite,
) -> None:
    second_ms = (site.cluster.machine.time_ms + site.cluster.clock_offset_ms) // 1000 * 1000
    site.far.segments.delete(site.write("expired"))
    site.far.store_snapshot(site.cluster)
    site.write("kept")
    assert site.recover(at_ms=second_ms + 999) == set()
    assert "stored changes end at" in site.warnings
    with pytest.raises(RecoveryError, match="changes are missing"):
        site.recover(at_ms=second_ms + 1000)


def test_time_after_a_restore_that_has_stored_nothing_is_refused(site: RepositorySite) -> None:
    site.write("a")
    restored_ms = site.cluster.time_ms + HOUR_MS
    site.run(epoch=2, restored_ms=restored_ms)
    with pytest.raises(RecoveryError, match="stored changes end") as refused:
        site.recover(at_ms=restored_ms - 1)  # The restore has discarded any pending changes.
    assert "safety copy; or accept the loss with --allow-older" in refused.value.hint
    assert site.recover(at_ms=restored_ms - 1, allow_older=True) == {"a"}
    with pytest.raises(RecoveryError, match="are not stored"):
        site.recover(at_ms=restored_ms)


def test_time_is_refused_where_audit_log_and_wall_clock_disagree(site: RepositorySite) -> None:
    site.write("a")
    site.cluster.clock_offset_ms = 2 * HOUR_MS
    site.write("b")
    wall_ms = site.cluster.time_ms + 2 * HOUR_MS
    revision = site.cluster.machine.revision
    site.write("c")
    with pytest.raises(RecoveryError, match="is ambiguous") as refused:
        site.recover(at_ms=wall_ms)
    assert refused.value.hint == (
        f"by the audit log: --before {revision + 2} instead of --at; "
        f"or by the wall clock: --before {revision + 1} instead of --at"
    )
    site.run()
    assert site.recover(at_ms=wall_ms + HOUR_MS) == {"a", "b", "c"}


def test_wall_time_inside_a_segment_allows_for_the_audit_log_catching_up(
    site: RepositorySite,
) -> None:
    """Twenty seconds of audit log time were ten on the wall clock."""
    site.cluster.clock_offset_ms = 2 * HOUR_MS
    put(site.cluster, "a")
    revision = site.cluster.machine.revision
    site.cluster.time_ms += 20_000
    site.write("b")
    with pytest.raises(RecoveryError, match="is ambiguous") as refused:
        site.recover(at_ms=site.cluster.time_ms + 2 * HOUR_MS - 15_000)
    assert str(refused.value.hint).endswith(
        f"by the wall clock: --before {revision} instead of --at"
    )


@pytest.mark.parametrize("hidden", [(0, 1, 2, 3), (1,), (0, 2), (3,)])
def test_former_versions_fill_the_gaps(site: RepositorySite, hidden: tuple[int, ...]) -> None:
    names = [site.write(name) for name in "abcd"]
    for index in hidden:
        site.far.segments.hide(names[index])
    assert site.recover() == set("abcd")
    assert f"uses {len(hidden)} former version" in site.warnings
    assert site.recover(before=site.cluster.machine.revision) == set("abc")


def test_former_version_does_not_compete_with_a_current_segment(site: RepositorySite) -> None:
    """An operator deleted the segment of a cloned cluster to resolve two histories."""
    site.far.store_segment(site.cluster)
    clone = site.cluster.copy(3)
    unwanted = site.write("clone", clone)
    site.write("a")
    with pytest.raises(RecoveryError, match="two histories"):
        site.recover()
    site.far.segments.hide(unwanted)
    assert site.recover() == {"a"}
    assert not site.warnings


def add_segment_names(site: RepositorySite, cluster: ChangingCluster, revisions: range) -> None:
    for revision in revisions:
        head = SegmentHeader(cluster.cluster_id, cluster.lineage, 2, revision - 1, revision)
        site.far.segments.put_bytes(build_segment_name(head, "0" * 16), b"x")


def test_listing_skips_the_segments_that_snapshots_cover(site: RepositorySite) -> None:
    """An old timeline's end has to be read, but not the new one's week of segments after it."""
    at_ms = put(site.cluster, "a")
    site.write("b")
    recovered = site.rehearse()
    add_segment_names(site, recovered, range(10_010, 16_000))
    later = restore(recovered, 7, 16_000)
    later.lineage = recovered.lineage
    later.replaces = recovered.replaces
    put(later, "c")
    site.far.store_snapshot(later)
    site.write("d", later)
    counts = site.far.segments.counts
    assert site.recover() == {"a", "b", "restored", "c", "d"}
    assert counts["listed"] < 600 and counts["downloaded"] <= 3
    counts.clear()
    assert site.recover(at_ms=at_ms) == {"a"}
    assert counts["listed"] < 1200


def test_selection_is_reported_before_a_long_download(site: RepositorySite) -> None:
    class Recorder(Reporter):
        def note(self, text: str) -> None:
            downloads_at[text] = site.far.segments.counts["downloaded"]

    downloads_at = dict[str, int]()
    for number in range(100):
        site.write(f"n{number}")
    repository = BackupRepository([site.far.location], "shop", [KEY])
    with repository.recover(RecoveryRequest(), Recorder()) as state:
        [selection] = [text for text in downloads_at if "downloading 100 change segments" in text]
    assert f"ends at revision {state.revision}" in selection and downloads_at[selection] == 1


def test_catalog_reads_each_manifest_once_without_downloading(site: RepositorySite) -> None:
    manifests: dict[str, Any] = {}
    [point] = Catalog([site.far.location], "shop", [], manifests=manifests).points
    site.far.snapshots.failures["get"] = StorageUnavailable("far: no answer")
    assert Catalog([site.far.location], "shop", [], manifests=manifests).points == [point]
    assert site.far.snapshots.counts["downloaded"] == 0


def test_manifest_longer_than_a_gzip_block_is_read(site: RepositorySite) -> None:
    site.cluster.replaces = {f"{number:012x}-g1-{'a' * 16}": number for number in range(3000)}
    site.cluster.save(file := site.directory / "long")
    found = outline(file)
    site.near.snapshots.put(name := build_archive_record(found).name, file, build_metadata(found))
    assert dict(read_header(site.near.snapshots, name).replaces) == site.cluster.replaces


@pytest.mark.parametrize(
    ("field", "value"),
    [
        *(("at_ms", value) for value in ("10 minutes ago", float("nan"), 1.8e9, True)),
        *(("before", value) for value in ("30", 29.5)),
        ("timeline", 5),
        ("cluster_id", None),
        ("destination", ["far"]),
        ("snapshot_only", "false"),
        ("prefer_running", None),
    ],
)
def test_request_refuses_a_wrong_type(field: str, value: Any) -> None:
    with pytest.raises(UsageError, match=f"^{field} has the wrong type"):
        RecoveryRequest(**{field: value})
