"""The leader records the timelines that were given up, and notices those that were not."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from itertools import combinations
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.backup import conflicts
from heroctl_core.backup.conflicts.timeline_monitor import (
    CHECK_EVERY_S,
    REQUESTED_BY,
    TimelineMonitor,
)
from heroctl_core.backup.conflicts.timeline_survey import TimelineSurveyor
from heroctl_core.backup.inventory.catalog import Location, read_header
from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.backup.naming.object_metadata import build_archive_record, build_metadata
from heroctl_core.backup.naming.ownership import TimelineCheck
from heroctl_core.backup.pruning.prune import Retention
from heroctl_core.backup.storage.base import BackupStorage
from heroctl_core.catalogue.records.collisions import Collision, record_collision
from heroctl_core.catalogue.records.declarations import CONFLICT, MISSED_WRITES, ORIGIN
from heroctl_core.catalogue.records.earlier_cluster import (
    EarlierCluster,
    read_earlier_cluster,
    record_earlier_cluster,
)
from heroctl_core.catalogue.records.record_types import MissedWrites
from heroctl_core.config.model import Keep
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.errors import PermissionMissing, StorageUnavailable
from heroctl_core.raft.interface import Generation
from heroctl_core.snapshot.archive import outline
from heroctl_core.values.timeline_ids import format_timeline_id
from tests.harness.backups.backed_up import BackedUp
from tests.harness.in_memory.changing_cluster import ChangingCluster
from tests.harness.in_memory.memory_node import CLUSTER, KEY

OTHER_ID = "fe" * 16
DAY_S = 86_400


class Leader(BackedUp):
    """A leader with a monitor. `advances` has the calls that would start a new epoch."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.advances: list[Sequence[tuple[int, int]]] = []
        locations = [Location(store) for store in (self.own, *self.stores.values())]
        self.surveyor = TimelineSurveyor(self.node.replicator, locations, CLUSTER, [KEY])
        self.monitor = TimelineMonitor(
            self.node.replicator,
            self.backups,
            self.surveyor,
            self.clock,
            self.advances.append,
            node="memory",
        )
        self.runner._prepare = self.monitor.prepare_snapshot

    def back_up(self, *, accept_older: bool = False) -> dict[str, int]:
        """Store a snapshot, check the timelines, and return the snapshot's `replaces`."""
        self.clock.advance(600)
        self.node.planned.request_run(accept_older=accept_older)
        return self.work()

    def work(self) -> dict[str, int]:
        run = self.planner.run_due()
        assert run is not None and run.archive is not None, run
        self.store()
        self.monitor.check_due()
        return dict(read_header(self.own, run.archive).replaces)

    def plant(
        self, lineage: tuple[tuple[int, str], ...], revision: int, cluster_id: str = ""
    ) -> str:
        """Put another cluster's snapshot into `far`, and return its timeline id."""
        cluster_id = cluster_id or self.node.replicator.status().cluster_id
        other = ChangingCluster()
        file = self.folder.parent / f"planted-{revision}"
        view = other.machine.view()
        now_ms = self.clock.time_ms()
        other.machine.load(view.rows(), revision=revision, epoch=1, time_ms=now_ms)
        other.name = CLUSTER
        other.cluster_id = cluster_id
        other.lineage = lineage
        other.save(file)
        found = outline(file)
        self.stores["far"].put(build_archive_record(found).name, file, build_metadata(found))
        return format_timeline_id(cluster_id, *lineage[-1])

    @property
    def lineage(self) -> tuple[tuple[int, str], ...]:
        return tuple((g.number, g.restore_id) for g in self.node.replicator.status().lineage)

    def restore(self, monkeypatch: pytest.MonkeyPatch) -> None:
        """Continue as the next generation."""
        replicator = self.node.replicator
        status = replicator.status()
        restored = replace(status, lineage=(*status.lineage, Generation(2, "b" * 16)))
        monkeypatch.setattr(replicator, "status", lambda: restored)
        replicator.machine._rows.epoch += 1
        replicator.machine._rows.publish()

    def open_retention(self, storage: BackupStorage | None = None, **policy: Any) -> Retention:
        """Return retention at `far` or at `storage`. It keeps one day and at least one snapshot."""
        return Retention(
            *(self.node.replicator, self.backups, storage or self.stores["far"]),
            RetentionPolicy(1, **{"keep_at_least": 1, **policy}),
            cluster=CLUSTER,
            node="memory",
            destinations=[*self.stores],
            check_timelines=self.surveyor.check_before_deleting,
        )

    def is_retention_blocked(self) -> bool:
        return self.open_retention().plan().no_base_reason == "timelines of this cluster conflict"

    def back_up_with_one_expired(self) -> str:
        """Store two snapshots that are two days apart, and return the name of the first."""
        self.back_up()
        expired = self.newest.name
        self.clock.advance(2 * DAY_S)
        self.back_up()
        return expired

    def list_far(self) -> set[str]:
        return {listed.name for listed in self.stores["far"].list()}


@pytest.fixture
def leader(tmp_path: Path) -> Leader:
    return Leader(tmp_path)


def test_takeover_of_an_idle_cluster_becomes_a_conflict_until_it_is_accepted(
    leader: Leader,
) -> None:
    assert leader.back_up() == {}
    assert leader.backups.record(CONFLICT.name) is None
    rehearsal = leader.plant((*leader.lineage, (2, "a" * 16)), 5000)
    leader.monitor.check_due()
    assert leader.backups.record(CONFLICT.name) is None, "nothing is listed before the hour is over"

    leader.clock.advance(CHECK_EVERY_S)
    leader.monitor.check_due()
    assert rehearsal in (leader.backups.record(CONFLICT.name) or {})["text"]
    assert leader.backups.runs()[0].by == REQUESTED_BY
    assert leader.work() == {}
    assert leader.copies()["far"] == "ok"
    assert leader.is_retention_blocked()

    assert leader.back_up(accept_older=True) == {rehearsal: 5000}
    assert leader.backups.record(CONFLICT.name) is None and not leader.is_retention_blocked()
    assert leader.back_up() == {rehearsal: 5000}
    assert not leader.advances


def test_requested_check_finds_a_conflict_before_the_hour_is_over(leader: Leader) -> None:
    leader.back_up()
    rehearsal = leader.plant((*leader.lineage, (2, "a" * 16)), 5000)
    leader.clock.advance(1)
    leader.monitor.request_check()
    leader.monitor.check_due()
    assert rehearsal in (leader.backups.record(CONFLICT.name) or {})["text"]


def test_earlier_cluster_is_recorded_despite_outages_until_it_is_given_up(leader: Leader) -> None:
    leader.plant(((1, "a" * 16),), 50, OTHER_ID)
    leader.clock.advance(60)
    leader.plant(((1, "b" * 16),), 2, "e" * 32)  # The disks were lost twice.
    failures = leader.stores["far"].failures
    outage = StorageUnavailable("far: no answer")
    failures["list"] = outage
    leader.monitor.check_due()
    failures.clear()
    leader.clock.advance(CHECK_EVERY_S / 10)
    leader.monitor.check_due()
    earlier = read_earlier_cluster(leader.backups, 1)
    assert earlier is not None and earlier.cluster_id == OTHER_ID[:12]
    failures["list"] = outage
    leader.back_up()
    assert read_earlier_cluster(leader.backups, 1) == earlier
    failures.clear()
    leader.back_up(accept_older=True)
    assert read_earlier_cluster(leader.backups, 1) is None


def test_cluster_whose_first_runs_were_evicted_is_not_new(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "BACKUP_RECORDS", 1)
    leader.plant(((1, "a" * 16),), 50, OTHER_ID)
    leader.back_up()
    assert read_earlier_cluster(leader.backups, 1) is None


def test_later_cluster_is_not_offered_for_a_restore(leader: Leader) -> None:
    leader.back_up()
    leader.clock.advance(1)
    leader.plant(((1, "a" * 16),), 50, OTHER_ID)
    leader.back_up()
    assert read_earlier_cluster(leader.backups, 1) is None


def test_other_cluster_id_is_a_conflict_that_does_not_hold_retention(leader: Leader) -> None:
    leader.plant(((1, "a" * 16),), 50, OTHER_ID)
    leader.back_up()
    assert leader.backups.record(CONFLICT.name) is not None and not leader.is_retention_blocked()
    leader.stores["far"].failures["list"] = StorageUnavailable("far: no answer")
    leader.back_up()
    assert leader.backups.record(CONFLICT.name) is not None, "an outage does not end it"


@pytest.mark.parametrize(
    ("origin", "recorded"),
    [({}, {"parent"}), ({"forced": True}, set()), ({"source": OTHER_ID}, {"parent", "other"})],
)
def test_first_snapshot_after_a_restore_records_what_it_replaced(
    leader: Leader, monkeypatch: pytest.MonkeyPatch, origin: dict[str, object], recorded: set[str]
) -> None:
    old = leader.lineage
    ids = {"parent": leader.plant(old, 70), "other": leader.plant(old, 71, OTHER_ID)}
    leader.restore(monkeypatch)
    leader.backups.change(ORIGIN.name, lambda _: {"epoch": 2, **origin})
    first = leader.back_up()
    assert set(first) == {ids[name] for name in recorded}
    leader.plant(old, 90)
    assert leader.back_up() == first, "a timeline that keeps growing is not given up silently"


def test_restore_records_nothing_if_a_destination_cannot_be_listed(
    leader: Leader, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader.plant(leader.lineage, 70)
    leader.restore(monkeypatch)
    leader.stores["near"].failures["list"] = PermissionMissing("near: write-only")
    assert leader.back_up() == {}


def test_accept_older_ends_two_histories_although_the_clock_is_slow(leader: Leader) -> None:
    leader.back_up()
    now_ms = leader.clock.time_ms()
    leader.clock.set_time_ms(now_ms + 86_400_000)
    own = leader.plant(leader.lineage, 2)
    leader.clock.set_time_ms(now_ms)
    leader.back_up()
    assert "two histories" in (leader.backups.record(CONFLICT.name) or {})["text"]
    assert own in leader.back_up(accept_older=True)
    assert leader.backups.record(CONFLICT.name) is None


def test_accept_older_advances_past_a_reverted_disk_or_without_a_listing(leader: Leader) -> None:
    leader.back_up()
    leader.stores["near"].failures["list"] = PermissionMissing("near: write-only")
    leader.back_up(accept_older=True)
    assert len(leader.advances) == 1
    del leader.stores["near"].failures["list"]
    leader.clock.advance(60)
    leader.plant(leader.lineage, 900)
    leader.back_up()
    assert "two histories" in (leader.backups.record(CONFLICT.name) or {})["text"]
    leader.back_up(accept_older=True)
    assert [revision for revision, _ in leader.advances[1]] == [900]


@pytest.mark.parametrize(("destination", "operation"), [("near", "list"), ("far", "get")])
def test_retention_waits_for_a_complete_conflict_check(
    leader: Leader, destination: str, operation: str
) -> None:
    expired = leader.back_up_with_one_expired()
    retention = leader.open_retention()
    leader.plant(((1, "a" * 16),), 50, OTHER_ID)  # Its manifest has not been read yet.
    leader.stores[destination].failures[operation] = StorageUnavailable("no answer")
    assert retention.plan(manual=True).deletes == ()
    assert leader.open_retention(leader.own).plan().deletes == (expired,), "the disk must not fill"
    retention.prune_due()
    assert "could not be checked for a conflict" in str(leader.backups.pruned()["far"].warning)
    assert expired in leader.list_far()
    del leader.stores[destination].failures[operation]
    leader.clock.advance(CHECK_EVERY_S)
    retention.prune_due()
    assert expired not in leader.list_far()


def test_write_only_destination_does_not_stop_retention_elsewhere(leader: Leader) -> None:
    expired = leader.back_up_with_one_expired()
    leader.stores["near"].failures["list"] = PermissionMissing("near: write-only")
    assert leader.open_retention().plan().deletes == (expired,)


def test_key_that_is_denied_everything_stops_retention_elsewhere(leader: Leader) -> None:
    leader.back_up_with_one_expired()
    denied = PermissionMissing("near: 401 Unauthorized")
    leader.stores["near"].failures.update(list=denied, put=denied)
    assert leader.open_retention().plan().deletes == ()


def test_manual_prune_sees_a_conflict_before_the_hourly_check(leader: Leader) -> None:
    leader.back_up_with_one_expired()
    leader.plant((*leader.lineage, (2, "a" * 16)), 5000)
    assert leader.backups.record(CONFLICT.name) is None
    assert leader.open_retention().plan(manual=True).blocked == "timelines of this cluster conflict"


def test_abandoned_snapshot_neither_displaces_production_nor_stays_on_record(
    leader: Leader,
) -> None:
    leader.back_up()
    production = leader.newest.name
    leader.clock.advance(2 * DAY_S)
    leader.plant((*leader.lineage, (2, "a" * 16)), 5000)
    [abandoned] = leader.list_far() - {production}
    leader.open_retention().reconcile_records(TimelineCheck())  # as release 0.5.0 records it
    assert leader.newest.name == abandoned
    leader.clock.advance(2 * DAY_S)
    leader.back_up(accept_older=True)
    retention = leader.open_retention(keep_at_least=1, keep=Keep(daily=2))
    plan = retention.plan()
    assert (plan.deletes, plan.blocked, plan.doubt) == ((), None, None)
    for _ in range(2):
        retention.reconcile_records()
        assert abandoned not in {archive.name for archive in leader.backups.archives()}
    assert leader.open_retention().plan().deletes == (production, abandoned)


def test_junk_with_a_future_name_does_not_stop_retention(leader: Leader) -> None:
    expired = leader.back_up_with_one_expired()
    future_ms = leader.clock.time_ms() + 10**10
    junk = build_archive_name(CLUSTER, leader.newest.cluster_id, 1, 10**9, future_ms, "0" * 64)
    leader.stores["far"].put_bytes(junk, b"junk")
    leader.open_retention().prune_due()
    assert leader.list_far() == {junk, leader.newest.name}, expired


def read_documented_stops() -> dict[str, list[bool]]:
    """Return, for each row of the package's table, which of its three activities stop."""
    table = str(conflicts.__doc__).partition("---\n")[2].partition("\n\n")[0]
    rows = [[cell.strip() for cell in line.split("|")] for line in table.splitlines()]
    assert rows
    return {row[0]: [cell == "stop" for cell in row[1:4]] for row in rows}


def cause_at_far(leader: Leader, situation: str) -> None:
    if situation == "Collision":
        record_collision(leader.backups, Collision("far", "a clone", 1), leader.lineage[-1][1], 1)
    elif situation == "Missed writes":
        missed = MissedWrites(CLUSTER, "ab", 1, 1, 9, {}, is_continuous=False, checked={"far": 5})
        MISSED_WRITES.write(leader.backups, missed)
    elif situation in ("Conflict", "Unrelated rival"):
        if situation == "Conflict":
            leader.plant((*leader.lineage, (2, "a" * 16)), 5000)
        else:
            leader.plant(((1, "a" * 16),), 50, OTHER_ID)
        leader.back_up()
        assert CONFLICT.read(leader.backups) is not None
    elif situation == "Earlier cluster":
        record_earlier_cluster(leader.backups, EarlierCluster(CLUSTER, OTHER_ID[:12], 1))
    else:
        assert situation == "Outage"
        leader.stores["far"].failures["list"] = StorageUnavailable("far: no answer")


STOPS = read_documented_stops()


@pytest.mark.parametrize(
    "situations",
    [*combinations(STOPS, 1), ("Conflict", "Unrelated rival"), tuple(STOPS)],
    ids=" and ".join,
)
def test_documented_table_says_what_stops(leader: Leader, situations: tuple[str, ...]) -> None:
    expired = leader.back_up_with_one_expired()
    # A collision comes last, because a conflict is found after an upload.
    for situation in sorted(situations, key=lambda name: name == "Collision"):
        cause_at_far(leader, situation)
    rows = [STOPS[situation] for situation in situations]
    stops_backups, *stops_deletions = map(any, zip(*rows, strict=True))

    for storage, stops in zip((leader.stores["near"], leader.own), stops_deletions, strict=True):
        retention = leader.open_retention(storage)
        assert (expired not in retention.plan_all(manual=True).deletes) == stops, storage.name
        retention.prune_due()
        assert (expired in {listed.name for listed in storage.list()}) == stops, storage.name

    leader.runner._prepare = leader.open_collision_check().check_before_run
    leader.clock.advance(600)
    leader.node.planned.request_run()
    leader.planner.run_due()
    assert (leader.backups.runs()[0].archive is None) == stops_backups


@pytest.mark.parametrize("is_readable", [True, False])
def test_rival_in_the_nodes_directory_does_not_stop_retention_there(
    leader: Leader, monkeypatch: pytest.MonkeyPatch, *, is_readable: bool
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise StorageUnavailable("input/output error")

    expired = leader.back_up_with_one_expired()
    with monkeypatch.context() as patch:
        patch.setitem(leader.stores, "far", leader.own)
        leader.plant((*leader.lineage, (2, "a" * 16)), 5000)
    if not is_readable:
        monkeypatch.setattr("heroctl_core.backup.inventory.catalog.read_header", fail)
    assert leader.open_retention().plan().blocked
    assert leader.open_retention(leader.own).plan().deletes == (expired,)
