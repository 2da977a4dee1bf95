"""The checks after a restore do not list the change segments that the restore has listed."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from heroctl_core.backup.conflicts.missed_writes import check_destination
from heroctl_core.backup.conflicts.timeline_monitor import TimelineMonitor
from heroctl_core.backup.conflicts.timeline_survey import TimelineSurveyor
from heroctl_core.backup.inventory.catalog import Catalog
from heroctl_core.backup.storage.base import ListedObject
from heroctl_core.errors import RecoveryError
from heroctl_core.raft.interface import Generation
from heroctl_core.recovery.applying.confirmation import ClaimDestination, ConfirmationAttempt
from heroctl_core.recovery.planning.confirmation_rules import RestoredTimeline
from heroctl_core.services.backup_records.backup_records import Run
from heroctl_core.services.backup_records.declarations import MISSED_WRITES, REPLACES
from heroctl_core.services.backup_records.record_types import MissedWrites
from tests.harness.backups.backed_up import BackedUp
from tests.harness.in_memory.bucket import Bucket, get_timeline_id, restore
from tests.harness.in_memory.changing_cluster import CLUSTER_ID, KEY, ChangingCluster
from tests.harness.in_memory.memory_storage import MemoryStorage

SEGMENTS = 20
CONTINUED = 10**6


class RestoredSite:
    """A bucket with one snapshot and its segments. `listed` counts the listed segments."""

    def __init__(self, directory: Path) -> None:
        self.bucket = Bucket(directory)
        self.old = ChangingCluster()
        self.listed = 0
        self.bucket.store_snapshot(self.old)
        self.names = [self.store_changes() for _ in range(SEGMENTS)]
        self.seen = {get_timeline_id(self.old): self.old.machine.revision}
        self.new = restore(self.old, 1, CONTINUED)

    def store_changes(self) -> str:
        self.old.apply_random_changes(10)
        return self.bucket.store_segment(self.old)

    def open_attempt(self, seen: dict[str, int]) -> ConfirmationAttempt:
        restored_ms = self.old.time_ms + 100
        own = RestoredTimeline(self.old.name, CLUSTER_ID, self.new.lineage, restored_ms, seen)
        destination = ClaimDestination(self.bucket.location, MemoryStorage("far"))
        return ConfirmationAttempt(own, [destination], [KEY], is_attended=True)


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> RestoredSite:
    site = RestoredSite(tmp_path)
    list_segments = site.bucket.segments.list

    def count(after: str = "") -> Iterator[ListedObject]:
        for listed in list_segments(after):
            site.listed += 1
            yield listed

    monkeypatch.setattr(site.bucket.segments, "list", count)
    return site


@pytest.mark.parametrize(("was_seen", "listed"), [(True, 2), (False, SEGMENTS + 1)])
def test_confirmation_lists_from_the_known_end_and_notices_later_writes(
    site: RestoredSite, was_seen: bool, listed: int
) -> None:
    attempt = site.open_attempt(site.seen if was_seen else {})
    assert attempt.check() == attempt.check() == []
    assert site.listed == listed
    site.store_changes()
    with pytest.raises(RecoveryError, match="was not destroyed"):
        attempt.check()


@pytest.mark.parametrize("is_deleted", [True, False])
def test_end_is_found_if_the_known_one_is_unusable(site: RestoredSite, is_deleted: bool) -> None:
    site.bucket.segments.damage(site.names[-1], b"junk")
    if is_deleted:
        site.bucket.segments.delete(site.names[-1])
    first, second = (Catalog([site.bucket.location], site.old.name, [KEY]) for _ in range(2))
    assert first.list_points(site.seen) == second.points


def test_surveys_and_missed_write_check_list_from_the_known_end(
    site: RestoredSite, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = BackedUp(tmp_path)
    revision = site.old.machine.revision
    replicator = node.node.replicator
    lineage = tuple(Generation(*g) for g in site.new.lineage)
    status = replace(replicator.status(), cluster_id=CLUSTER_ID, lineage=lineage)
    monkeypatch.setattr(replicator, "status", lambda: status)
    replicator.machine._rows.epoch = 2
    replicator.machine._rows.publish()
    record = MissedWrites(
        site.old.name, CLUSTER_ID[:12], 2, revision, CONTINUED, {"1": revision}, True
    )
    MISSED_WRITES.write(node.backups, record)
    assert check_destination(record, site.bucket.location, [KEY]).checked == {"far": 0}
    assert site.listed == 0

    surveyor = TimelineSurveyor(replicator, [site.bucket.location], site.old.name, [KEY])
    monitor = TimelineMonitor(
        replicator, node.backups, surveyor, node.clock, lambda _: None, node="a"
    )
    monitor.prepare_snapshot(Run(0, 0, "a", status.member_id))
    replaced = REPLACES.read(node.backups)
    assert replaced is not None and replaced["replaces"] == site.seen
    assert site.listed == 1

    site.new.replaces = site.seen
    site.bucket.store_snapshot(site.new)
    assert surveyor.check_before_deleting("far").other_history is None
    assert site.listed == 2


def test_repeated_check_downloads_only_the_ends_of_the_newest_generations(
    site: RestoredSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    for deploy in range(2, 8):
        site.old = site.new
        site.bucket.store_snapshot(site.old)
        site.names.append(site.store_changes())
        site.new = restore(site.old, 1, deploy * CONTINUED)
    attempt = site.open_attempt({})
    attempt.check()
    get = Mock(wraps=site.bucket.segments.get)
    monkeypatch.setattr(site.bucket.segments, "get", get)
    attempt.check()
    assert [call.args[0] for call in get.call_args_list] == site.names[-2:]
