"""The selection rule, on histories that are written out point by point."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from itertools import count

import pytest

from heroctl_core.backup.naming import timelines
from heroctl_core.backup.naming.timelines import (
    StateQuery,
    TimelineConflict,
    TimelinePoint,
    select_snapshot,
    select_timeline,
)
from heroctl_core.values.timeline_ids import Lineage, list_ancestry

MINUTE = 60_000
HOUR = 3_600_000
DAY = 86_400_000
REFUSED = "refused"
_ids = (f"{number:04x}" * 4 for number in count(1))


@dataclass
class Cluster:
    """A cluster that appends snapshots to `points`. Each is named after its content."""

    points: list[TimelinePoint] = field(default_factory=list)
    cluster_id: str = field(default_factory=lambda: next(_ids))
    lineage: Lineage = ((1, "first"),)
    revision: int = 0
    replaces: dict[str, int] = field(default_factory=dict)

    @property
    def ancestry(self) -> tuple[str, ...]:
        return list_ancestry(self.cluster_id, self.lineage)

    def save(self, name: str, time_ms: int, wall_ms: int | None = None) -> Cluster:
        self.revision += 1
        times = time_ms, time_ms if wall_ms is None else wall_ms
        replaces = dict(self.replaces)
        self.points.append(
            TimelinePoint(self.cluster_id, self.lineage, self.revision, *times, name, replaces)
        )
        return self

    def restore(self, *, records: bool = True, generation: int = 0) -> Cluster:
        """Return a cluster restored from this one. Release 0.5.0 `records` nothing."""
        entry = generation or 1 + max(point.lineage[-1][0] for point in self.points), next(_ids)
        revision = 1000 + max(point.revision for point in self.points)
        restored = Cluster(self.points, self.cluster_id, (*self.lineage, entry), revision)
        return restored.record() if records else restored

    def record(self) -> Cluster:
        others = (point for point in self.points if point.timeline_id != self.ancestry[-1])
        self.replaces = {point.timeline_id: point.revision for point in others}
        return self

    def select(self, query: StateQuery | None = None) -> str | None:
        query = query or StateQuery()
        try:
            timeline = select_timeline(self.points, query)
        except TimelineConflict:
            return REFUSED
        return None if timeline is None else select_snapshot(timeline, query).snapshot


def test_recovery_replaces_the_old_timeline_whatever_the_clocks_say() -> None:
    old = Cluster().save("old", 400 * DAY)
    old.restore().save("new", DAY)
    assert old.select() == "new"


def test_recovery_by_an_older_release_wins_by_its_time() -> None:
    old = Cluster().save("old", DAY)
    old.restore(records=False).save("new", 2 * DAY)
    assert old.select() == "new"


def test_one_correct_clock_is_enough_without_a_record() -> None:
    old = Cluster().save("old", 400 * DAY, wall_ms=DAY)
    old.restore(records=False).save("new", 2 * DAY)
    assert old.select() == "new"


def test_old_partition_may_write_briefly_after_a_forced_bootstrap() -> None:
    old = Cluster().save("old", DAY)
    old.restore(records=False).save("survivor", DAY + MINUTE)
    assert old.save("partition", DAY + 6 * MINUTE).select() == "survivor"
    assert old.save("still running", DAY + 6 * MINUTE + 1).select() == REFUSED


def test_rehearsal_conflicts_until_production_accepts_older() -> None:
    production = Cluster().save("first", DAY)
    rehearsal = production.restore().save("junk", DAY + 1000)
    assert production.save("real", DAY + 2000).select() == REFUSED
    assert production.record().save("accepted", DAY + 3000).select() == "accepted"
    assert rehearsal.save("more junk", 2 * DAY).select() == REFUSED


def test_record_survives_a_snapshot_by_an_older_release() -> None:
    old = Cluster().save("old", 400 * DAY)
    new = old.restore().save("new", DAY)
    new.replaces = {}
    assert new.save("by 0.5.0", 2 * DAY).select() == "by 0.5.0"


def test_two_restores_into_the_same_generation_are_ordered_by_their_start() -> None:
    old = Cluster().save("old", DAY)
    old.restore(records=False, generation=2).save("first try", 2 * DAY)
    old.restore(records=False, generation=2).save("second try", 3 * DAY)
    assert old.select() == "second try"


def test_new_empty_cluster_never_replaces_another_cluster_id() -> None:
    old = Cluster().save("old", DAY)
    new = Cluster(old.points).save("empty", 2 * DAY)
    assert old.select() == REFUSED
    assert old.select(StateQuery(ancestry=new.ancestry)) == "empty"
    assert old.select(StateQuery(at_ms=DAY, ancestry=new.ancestry)) == "old"
    assert old.select(StateQuery(cluster_id=old.cluster_id[:8])) == "old"


def test_operator_chooses_by_id_or_by_snapshot_name() -> None:
    production = Cluster().save("first", DAY)
    rehearsal = production.restore().save("junk", 2 * DAY)
    production.save("real", 3 * DAY)
    assert production.select(StateQuery(timeline=production.ancestry[-1])) == "real"
    assert production.select(StateQuery(timeline="first")) == "real"
    assert production.select(StateQuery(timeline=rehearsal.ancestry[-1])) == "junk"
    assert production.select(StateQuery(timeline="unknown")) is None


def test_time_selects_the_timeline_that_was_current_then() -> None:
    first = Cluster().save("first", DAY).save("mistake", 2 * DAY)
    first.restore().save("second", 3 * DAY)
    first.restore().save("third", 4 * DAY)
    found = [first.select(StateQuery(at_ms=day * DAY)) for day in range(5)]
    assert found == [None, "first", "mistake", "second", "third"]


def test_revision_selects_among_the_timelines_below_it() -> None:
    first = Cluster().save("first", DAY).save("mistake", 2 * DAY)
    second = first.restore().save("second", 3 * DAY)
    found = [
        first.select(StateQuery(before=revision)) for revision in (1, 2, 3, second.revision + 1)
    ]
    assert found == [None, "first", "mistake", "second"]


def test_past_conflict_is_decided_by_the_lineage_of_the_latest_timeline() -> None:
    production = Cluster().save("first", DAY)
    production.restore().save("junk", 2 * DAY)
    production.save("real", 3 * DAY)
    assert production.select(StateQuery(at_ms=3 * DAY)) == REFUSED
    production.restore().save("recovered", 4 * DAY)
    assert production.select(StateQuery(at_ms=3 * DAY)) == "real"


def test_idle_running_cluster_is_not_replaced_by_a_rehearsal() -> None:
    production = Cluster().save("real", DAY)
    production.restore().save("junk", 2 * DAY)
    assert production.select(StateQuery(at_ms=3 * DAY, ancestry=production.ancestry)) == "real"


def test_reverted_disk_is_refused_until_a_snapshot_is_named() -> None:
    cluster = Cluster().save("image", DAY)
    cluster.revision = 500
    cluster.save("given up", 2 * DAY)
    cluster.revision = 1
    cluster.save("reverted", 3 * DAY)
    assert cluster.select() == REFUSED
    assert cluster.select(StateQuery(at_ms=2 * DAY)) == "given up"
    assert cluster.select(StateQuery(timeline="reverted")) == "reverted"
    assert cluster.select(StateQuery(timeline="given up")) == "given up"
    cluster.revision = 1000
    assert cluster.save("accepted", 4 * DAY).select() == "accepted"


SCENARIOS = [value for name, value in dict(globals()).items() if name.startswith("test_")]
WITHOUT_RULE: dict[str, Callable[..., object]] = {
    "filter_requested_points": lambda points, _: points,
    "has_snapshot_before_target": lambda *_: True,
    "find_running_timeline": lambda *_: None,
    "is_replaced": lambda *_: False,
    "is_superseded": lambda *_: False,
    "has_timeline_stopped_at_takeover": lambda *_: True,
    "break_timeline_tie": lambda tied, *_: tied,
    "require_single_timeline": lambda remaining: remaining[-1],
    "refuse_reverted_timeline": lambda *_: None,
}


@pytest.mark.parametrize("rule", WITHOUT_RULE)
def test_some_scenario_fails_without_each_rule(rule: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timelines, rule, WITHOUT_RULE[rule])
    with pytest.raises((AssertionError, ValueError)):
        for scenario in SCENARIOS:
            scenario()


@pytest.mark.parametrize("records", [True, False])
def test_rehearsal_does_not_win_after_older_snapshots_are_deleted(records: bool) -> None:
    production = Cluster().save("deleted", DAY)
    production.restore(records=records).save("rehearsal", 2 * DAY)
    production.record().save("kept", 4 * DAY)
    assert production.select(StateQuery(at_ms=3 * DAY)) == "deleted"
    del production.points[0]
    assert production.select(StateQuery(at_ms=3 * DAY)) is None
    assert production.select(StateQuery(at_ms=3 * DAY, ancestry=production.ancestry)) is None
    assert production.select(StateQuery(at_ms=4 * DAY)) == "kept"


def test_reverted_disk_is_refused_after_its_segments_overtake_the_old_snapshot() -> None:
    cluster = Cluster().save("image", DAY).save("skipped", DAY + 1).save("given up", 2 * DAY)
    cluster.revision = 1
    cluster.save("reverted", 3 * DAY)
    cluster.points.append(TimelinePoint(cluster.cluster_id, cluster.lineage, 9, 4 * DAY, 4 * DAY))
    assert cluster.select() == REFUSED
    assert cluster.select(StateQuery(timeline="reverted")) == "reverted"
