"""The timeline report, verification and export of `BackupRepository`, on real archives."""

from __future__ import annotations

from pathlib import Path
from threading import Barrier
from typing import Any
from unittest.mock import Mock

import pytest

from heroctl_core import BackupRepository, RecoveryRequest
from heroctl_core.backup.inventory.findings import find_latest_window_start_ms
from heroctl_core.backup.naming.names import parse_segment_name
from heroctl_core.base.clock import DAY_MS
from heroctl_core.crypto.keys import BackupKey
from heroctl_core.errors import (
    HeroctlError,
    RecoveryError,
    StorageDenied,
    StorageError,
    StorageUnavailable,
)
from heroctl_core.recovery.source.downloads import Reporter
from heroctl_core.recovery.source.replay import load_snapshot_for_replay
from heroctl_core.recovery.source.verification import verify_destinations
from heroctl_core.state.commands import PutNode
from tests.harness.in_memory.bucket import Bucket, get_timeline_id, restore
from tests.harness.in_memory.changing_cluster import KEY, ChangingCluster
from tests.harness.polling import DEADLINE_S


class MirroredSite:
    """Two destinations with the same objects: snapshot, 3 segments, snapshot, 2 segments."""

    def __init__(self, directory: Path) -> None:
        self.near = Bucket(directory, "near")
        self.far = Bucket(directory, "far")
        self.cluster = ChangingCluster()
        self.snapshots: list[str] = []
        self.segments: list[str] = []
        self.put(self.cluster)
        self.cluster.store_segment()
        self.first = self.cluster.machine.revision
        for count in (3, 2):
            self.snapshots.append(name := self.far.store_snapshot(self.cluster))
            data = self.far.snapshots.read_start(name, 10**7)
            self.near.snapshots.put_bytes(name, data)
            for _ in range(count):
                self.put(self.cluster)
                self.segments.append(name := self.far.store_segment(self.cluster))
                self.near.segments.put_bytes(name, self.cluster.files[name])

    def put(self, cluster: ChangingCluster) -> None:
        cluster.time_ms += 1000
        assert cluster.apply_command(PutNode(f"n{cluster.machine.revision}", "10.0.0.1", {}, {}))

    def open(self, key: BackupKey = KEY) -> BackupRepository:
        return BackupRepository([self.far.location, self.near.location], "shop", [key])

    def list_ranges(self, destination: str | None = None) -> list[tuple[int, int]]:
        (timeline,) = self.open().describe_timelines(destination).timelines
        ranges = timeline.ranges
        return [(r.first_revision - self.first, r.last_revision - self.first) for r in ranges]

    def list_problems(self) -> list[tuple[str, str, str | None]]:
        report = self.open().verify()
        problems = [(d.name, p.kind, p.name) for d in report.destinations for p in d.problems]
        assert report.ok == (not problems)
        return problems


@pytest.fixture
def site(tmp_path: Path) -> MirroredSite:
    return MirroredSite(tmp_path)


def test_intact_backups_are_one_range(site: MirroredSite) -> None:
    report = site.open().describe_timelines()
    (timeline,) = report.timelines
    assert (timeline.id, timeline.state, timeline.gaps) == (
        get_timeline_id(site.cluster),
        "latest",
        (),
    )
    (only,) = timeline.ranges
    assert (only.snapshots, only.segments, only.keys) == (2, 5, ((KEY.key_id,),))
    assert only.last_ms == site.cluster.machine.time_ms
    assert (report.conflict, report.missing_keys, report.warnings) == (None, (), ())
    assert site.list_problems() == []
    verified = site.open().verify().destinations
    assert [(d.snapshots, d.segments, d.revision) for d in verified] == [(2, 5, site.first + 5)] * 2


@pytest.mark.slow
@pytest.mark.parametrize("index", range(4))
def test_ranges_are_exactly_what_a_restore_reaches(site: MirroredSite, index: int) -> None:
    site.far.segments.delete(site.segments[index])
    reachable = set()
    for offset in range(7):
        request = RecoveryRequest(before=site.first + offset + 1, destination="far")
        try:
            with site.open().recover(request):
                reachable.add(offset)
        except RecoveryError:
            continue
    assert {n for a, b in site.list_ranges("far") for n in range(a, b + 1)} == reachable
    assert site.list_ranges() == [(0, 5)], "the other destination fills the gap"
    (gap,) = site.open().describe_timelines("far").timelines[0].gaps
    missing = parse_segment_name(site.segments[index])
    assert missing and (gap.after, gap.until) == (missing.after, missing.revision)
    assert site.list_problems() == [("far", "gap", get_timeline_id(site.cluster))]


@pytest.mark.parametrize("index", [3, 4])
def test_timeline_ends_before_a_damaged_segment_that_it_reads(
    site: MirroredSite, index: int
) -> None:
    site.far.segments.put_bytes(site.segments[index], b"junk")
    assert site.list_ranges("far") == [(0, index)]
    assert len(site.open().describe_timelines("far").warnings) == 1
    assert site.list_ranges() == [(0, 5)]


def test_retention_leaves_no_gap(site: MirroredSite) -> None:
    for name in site.segments[:3]:
        site.far.segments.delete(name)
    site.near.snapshots.delete(site.snapshots[0])
    assert site.list_ranges("far") == [(0, 0), (3, 5)]
    assert site.list_ranges("near") == [(3, 5)]
    assert site.list_problems() == []


def test_every_damaged_copy_is_found(site: MirroredSite) -> None:
    snapshot = site.snapshots[0]
    segment = site.segments[-1]
    for storage, name in ((site.near.snapshots, snapshot), (site.far.segments, segment)):
        data = bytearray(storage.read_start(name, 10**7))
        data[-20] ^= 1
        storage.delete(name)
        storage.put_bytes(name, bytes(data))
    assert site.list_problems() == [("far", "damaged", segment), ("near", "damaged", snapshot)]
    assert segment in site.open().describe_timelines("far").warnings[0]


@pytest.mark.parametrize("error", [StorageDenied("archived"), StorageUnavailable("503")])
def test_unreadable_object_is_named_and_the_others_are_verified(
    site: MirroredSite, monkeypatch: pytest.MonkeyPatch, error: StorageError
) -> None:
    unreadable = site.snapshots[0], site.segments[1]
    for storage in (site.far.snapshots, site.far.segments):

        def get(name: str, *rest: Any, original: Any = storage.get) -> None:
            if name in unreadable:
                raise error
            original(name, *rest)

        monkeypatch.setattr(storage, "get", get)
    assert site.list_problems() == [("far", "unreadable", name) for name in unreadable]
    (far,) = site.open().verify("far").destinations
    assert (far.snapshots, far.segments) == (1, 4)
    site.far.segments.delete(site.segments[3])
    assert site.list_problems()[-1] == ("far", "gap", get_timeline_id(site.cluster))


@pytest.mark.parametrize(("index", "is_ok"), [(0, True), (1, True), (3, False)])
def test_only_segments_outside_the_recovery_window_may_expire(
    site: MirroredSite, *, index: int, is_ok: bool
) -> None:
    site.far.segments.delete(site.segments[index])
    catalog = site.open().open_catalog("far")
    newest_ms = max(point.wall_ms for point in catalog.snapshot_points)
    for start_ms, expected in ((newest_ms - 1, False), (newest_ms, is_ok)):
        report = verify_destinations(catalog, [KEY], Reporter(), None, window_start_ms=start_ms)
        assert report.ok == expected


@pytest.mark.parametrize(
    ("windows", "start"),
    [
        ([(10, 7), (19, 7)], 13),
        ([(10, 1), (16, 7), (19, 7)], 15),  # The window was raised on day 16 at the latest.
        ([(10, 7), (19, 1)], 19),  # It may have been raised since the newest snapshot.
        ([(10, 7), (99, 7)], 13),  # A clock was ahead.
        ([(10, 0), (19, 0)], 0),
    ],
)
def test_changes_may_have_expired_under_a_former_window(
    windows: list[tuple[int, int]], start: int
) -> None:
    dated = [(day * DAY_MS, keep_days) for day, keep_days in windows]
    assert find_latest_window_start_ms(dated, 20 * DAY_MS) == start * DAY_MS


def test_destination_without_a_snapshot_fails(site: MirroredSite) -> None:
    for name in site.snapshots:
        site.far.snapshots.delete(name)
    assert site.list_problems() == [
        ("far", "gap", get_timeline_id(site.cluster)),
        ("far", "gap", None),
    ]


def test_wrong_key_is_not_reported_as_damage(site: MirroredSite) -> None:
    repository = site.open(BackupKey(b"x" * 32))
    report = repository.describe_timelines()
    assert report.missing_keys == ((KEY.key_id,),)
    assert report.timelines[0].ranges[0].last_ms is None
    assert [p.kind for d in repository.verify().destinations for p in d.problems] == ["key"] * 14


def test_outage_does_not_stop_the_other_destination(
    site: MirroredSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object) -> None:
        raise StorageUnavailable("far does not answer")

    monkeypatch.setattr(site.far.segments, "list", fail)
    assert site.list_problems() == [("far", "unreadable", None)]
    assert site.open().verify().destinations[1].segments == 5
    assert site.open().describe_timelines().warnings == ("far does not answer",)


def test_conflict_names_both_timelines(site: MirroredSite) -> None:
    copy = restore(site.cluster, 7, 10_000)
    copy.replaces = {get_timeline_id(site.cluster): site.cluster.machine.revision}
    site.put(copy)
    site.far.store_snapshot(copy)
    assert [t.state for t in site.open().describe_timelines().timelines] == ["earlier", "latest"]
    site.put(site.cluster)
    site.far.store_segment(site.cluster)
    report = site.open().describe_timelines()
    assert [t.state for t in report.timelines] == ["conflict", "conflict"]
    assert get_timeline_id(copy) in str(report.conflict)


def test_leftover_segments_of_an_abandoned_timeline_are_no_gap(site: MirroredSite) -> None:
    """Retention has deleted the snapshot of a rehearsal that production gave up."""
    copy = restore(site.cluster, 7, 10_000)
    site.put(copy)
    site.far.store_segment(copy)
    assert site.list_problems() == [("far", "gap", get_timeline_id(copy))]
    site.cluster.replaces = {get_timeline_id(copy): copy.machine.revision}
    site.far.store_snapshot(site.cluster)
    assert site.list_problems() == []


def test_export_writes_a_whole_archive_or_nothing(site: MirroredSite, tmp_path: Path) -> None:
    (directory := tmp_path / "out").mkdir()
    file = directory / "state.tar.gz"
    with pytest.raises(RecoveryError):
        site.open().export(RecoveryRequest(before=10**6), file)
    assert [*directory.iterdir()] == []
    site.open().export(RecoveryRequest(before=site.first + 3), file)
    with pytest.raises(HeroctlError, match="exists"):
        site.open().export(RecoveryRequest(), file)
    assert load_snapshot_for_replay(file, [KEY]).tables["nodes"].count == 3


def test_key_ids_of_snapshots_are_read_in_parallel(
    site: MirroredSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("heroctl_core.backup.inventory.catalog.peek_key_ids", lambda *_: ())
    both_started = Barrier(len(site.snapshots), timeout=DEADLINE_S)
    head = site.far.snapshots.head
    monkeypatch.setattr(site.far.snapshots, "head", lambda n: (both_started.wait(), head(n))[1])
    assert site.open().describe_timelines().timelines[0].ranges[0].keys == ((KEY.key_id,),)


def test_manifest_and_key_ids_of_a_snapshot_take_one_request(
    site: MirroredSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    head = Mock()
    for storage in (site.near.snapshots, site.far.snapshots):
        monkeypatch.setattr(storage, "head", head)
    read_start = Mock(wraps=site.far.snapshots.read_start)
    monkeypatch.setattr(site.far.snapshots, "read_start", read_start)
    assert site.open().describe_timelines().timelines[0].ranges[0].keys == ((KEY.key_id,),)
    assert (read_start.call_count, head.call_count) == (len(site.snapshots), 0)
