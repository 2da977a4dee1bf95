"""Each check of the soak test passes a healthy day, and fails for its fault."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.base.clock import rfc3339
from tests.harness.paths import ROOT
from tests.harness.soak import bounds, checks
from tests.harness.soak.bounds import Gauge, Sample
from tests.harness.soak.calendar import BASELINE_DAY, DAYS_OFF, Day, SiteEvent, plan_days
from tests.harness.soak.site import START

DAYS = plan_days(START, 400)
ORDINARY = DAYS[1]


def find_day(event: SiteEvent, later: int = 0) -> Day:
    return DAYS[[day.event for day in DAYS].index(event) + later]


def make_samples(gauge: Gauge, values: list[float]) -> list[Sample]:
    return [dict.fromkeys(Gauge, 1.0) | {gauge: value} for value in values]


def test_every_event_precedes_the_baseline_and_no_restart_follows_it() -> None:
    assert {day.event for day in DAYS[: BASELINE_DAY - 1]} == {None, *SiteEvent}
    restarts = {*DAYS_OFF, SiteEvent.KEY_CHANGE, SiteEvent.LEADER_CRASH}
    assert not restarts & {day.event for day in DAYS[BASELINE_DAY - 1 :]}


def test_weekend_off_includes_the_date_of_a_restore_test() -> None:
    friday = find_day(SiteEvent.WEEKEND_OFF, -1)
    monday = find_day(SiteEvent.WEEKEND_OFF)
    assert (friday.midnight.weekday(), monday.midnight.weekday()) == (4, 0)
    assert friday.backup_s < monday.restore_test_s < monday.backup_s


@pytest.mark.parametrize("name", ["backup_damaged", "changes_late", "retention_blocked"])
def test_no_alert_may_stay_active_on_an_ordinary_day(name: str) -> None:
    assert not checks.check_active_alerts(ORDINARY, {})
    assert checks.check_active_alerts(ORDINARY, {name: "text"})


def test_outage_must_raise_its_alerts_and_they_must_end_with_it() -> None:
    alerts = dict.fromkeys(("backup_overdue", "changes_late", "copy_failed"), "text")
    during, after = (find_day(SiteEvent.BUCKET_OUTAGE, later) for later in (1, 2))
    assert not checks.check_active_alerts(during, alerts)
    assert len(checks.check_active_alerts(during, {})) == 3
    assert len(checks.check_active_alerts(after, alerts)) == 3
    assert checks.check_active_alerts(during, alerts | {"backup_damaged": "text"})


def test_warning_must_end_with_its_event() -> None:
    warning = "n1 warns: backups do not reach s3-1: 503"
    assert checks.check_warnings(SiteEvent.BUCKET_OUTAGE, [warning, "other"]) == ["other"]
    assert checks.check_warnings(None, [warning])


def test_retention_may_wait_quietly_for_one_period_after_the_long_stop() -> None:
    waiting, late = (find_day(SiteEvent.MONTHS_OFF, later) for later in (33, 34))
    alerts = {"retention_blocked": "text"}
    objects = {"a.tar.gz": START.timestamp()}
    assert checks.check_active_alerts(waiting, alerts)
    assert not checks.check_retention(waiting, objects)
    assert checks.check_active_alerts(late, alerts)
    assert checks.check_retention(late, objects)


def test_recovery_may_block_retention_only_while_most_snapshots_have_expired() -> None:
    day = find_day(SiteEvent.MONTHS_OFF, 1)
    old_s = START.timestamp()
    objects = {"a.tar.gz": old_s, "a.piece": old_s, "new.tar.gz": day.backup_s}
    assert not checks.have_most_snapshots_expired(day, objects)
    assert checks.have_most_snapshots_expired(day, objects | {"b.tar.gz": old_s})


@pytest.mark.parametrize(
    ("line", "is_problem"),
    [
        ("T WARNING heroctl.alerts: task_overdue: text", False),
        ("T INFO heroctl.alerts: resolved: backup_damaged", False),
        ("T ERROR heroctl.alerts: backup_damaged: text", True),
        ("T WARNING heroctl.alerts: copy_failed: text", True),
        ("T ERROR heroctl.duties: failed\\nTraceback (most recent call last):", True),
        ("T CRITICAL heroctl.raft: text", True),
    ],
)
def test_log_reveals_brief_alerts_and_crashes(line: str, is_problem: bool) -> None:
    explained = checks.list_explained_alerts(ORDINARY)
    assert bool(checks.check_log("n1", [line], explained)) == is_problem


def test_backup_must_be_new_verified_and_in_the_bucket() -> None:
    due_ms = int(ORDINARY.backup_s * 1000)
    stored = ["demo/a.tar.gz"]
    good = {"name": "a.tar.gz", "created_at": rfc3339(due_ms), "copies": {"s3-1": "ok"}}
    pending = good | {"copies": {"s3-1": "pending"}}
    assert not checks.check_backup(ORDINARY, [good], stored)
    assert checks.check_backup(ORDINARY, [good | {"created_at": rfc3339(due_ms - 1)}], stored)
    assert checks.check_backup(ORDINARY, [pending], stored)
    assert checks.check_backup(ORDINARY, [good], [])
    outage = replace(ORDINARY, event=SiteEvent.BUCKET_OUTAGE)
    assert not checks.check_backup(outage, [pending], [])
    assert checks.check_backup(outage, [], [])


def test_retention_must_run_after_each_backup() -> None:
    due_ms = int(ORDINARY.backup_s * 1000)
    assert not checks.check_retention_pass(ORDINARY, {"s3-1": {"time": rfc3339(due_ms)}})
    assert checks.check_retention_pass(ORDINARY, {"s3-1": {"time": rfc3339(due_ms - 1)}})
    assert checks.check_retention_pass(ORDINARY, {})


def test_changes_of_the_previous_day_must_be_stored() -> None:
    assert not checks.check_changes(ORDINARY, 60)
    assert checks.check_changes(ORDINARY, checks.DAY_S - 3600)


def test_restore_test_must_pass_each_month_and_never_fail() -> None:
    day = find_day(SiteEvent.WEEKEND_OFF)
    passed = {"started_at": rfc3339(int(day.backup_s * 1000)), "verdict": "passed", "error": None}
    assert not checks.check_restore_tests(day, [passed])
    assert checks.check_restore_tests(day, [passed | {"started_at": rfc3339(1)}])
    assert checks.check_restore_tests(day, [passed | {"verdict": "error"}])
    assert checks.check_restore_tests(day, [passed, passed | {"verdict": "failed"}])


def test_due_tasks_must_run_once_unless_they_are_paused() -> None:
    day = find_day(SiteEvent.WEEKEND_OFF)
    runs = ["nightly 2031-03-03 1", "monthly 2031-03-01 1"]
    assert not checks.check_tasks(day, runs)
    for wrong in (runs[:1], runs[1:], runs + runs[:1]):
        assert checks.check_tasks(day, wrong)
    assert not checks.check_tasks(replace(day, event=SiteEvent.QUIET), [])
    assert checks.check_tasks(replace(day, event=SiteEvent.QUIET), runs)


@pytest.mark.parametrize(("key", "days"), [("a.tar.gz", 31), ("changes/a.piece", 11)])
def test_expired_objects_must_be_deleted(key: str, days: int) -> None:
    oldest_s = ORDINARY.backup_s - days * checks.DAY_S
    assert not checks.check_retention(ORDINARY, {key: oldest_s})
    assert checks.check_retention(ORDINARY, {key: oldest_s - 1})


def test_recovery_must_bring_back_every_write() -> None:
    assert not checks.check_recovered_writes(DAYS[:20], range(1, 14))
    assert checks.check_recovered_writes(DAYS[:20], range(1, 13))


@pytest.mark.parametrize("gauge", Gauge)
def test_each_gauge_has_a_documented_limit(gauge: Gauge) -> None:
    assert not bounds.check_limits(make_samples(gauge, [1, gauge.limit, 1]))
    assert bounds.check_limits(make_samples(gauge, [1, gauge.limit + 1, 1]))
    manual = (ROOT / "docs/internals/testing.md").read_text()
    assert f"| {gauge.label} | {gauge.limit} |" in manual


def test_memory_may_grow_by_a_tenth_after_the_baseline_day() -> None:
    early = [50.0] * (BASELINE_DAY - 3) + [100] * 5
    assert not bounds.check_memory_growth(make_samples(Gauge.NODE_MEMORY, early + [110] * 5))
    assert bounds.check_memory_growth(make_samples(Gauge.NODE_MEMORY, early + [111] * 5))


def test_leak_of_one_descriptor_per_month_is_found_below_the_limit() -> None:
    varying = make_samples(Gauge.NODE_DESCRIPTORS, [30 + day % 7 for day in range(400)])
    leaking = make_samples(Gauge.NODE_DESCRIPTORS, [30 + day // 30 for day in range(400)])
    assert not bounds.check_trends(varying)
    assert not bounds.check_limits(leaking)
    assert bounds.check_trends(leaking)
