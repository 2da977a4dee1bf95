"""Retention's decisions depend only on the facts that they are given."""

from __future__ import annotations

from dataclasses import astuple, replace

import pytest

from heroctl_core.backup.health.safety import BackupEvidence
from heroctl_core.backup.naming.object_metadata import build_archive_record
from heroctl_core.backup.naming.ownership import Owner, TimelineCheck
from heroctl_core.backup.pruning.decisions import (
    AutomaticPass,
    decide_automatic_pass,
    find_reason_to_skip,
    is_lifecycle_rule_overdue,
    plan_segments,
)
from heroctl_core.backup.pruning.facts import LocationFacts, RetentionRecords, RetentionSettings
from heroctl_core.backup.pruning.retention import RetentionPlan
from heroctl_core.backup.pruning.segment_retention import SegmentPrunePlan
from heroctl_core.backup.storage.base import ListedObject, ObjectHead
from heroctl_core.base.clock import DAY_MS
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.services.backup_records.backup_records import (
    Copy,
    CopyState,
    Pruned,
    RetentionHold,
    Run,
)
from heroctl_core.services.backup_records.record_types import PolicyAge
from tests.harness.backups.shop_backups import NOW_MS, OURS, outline_of, segment_name

POLICY = RetentionPolicy(30, 3, changes_days=2)
SETTINGS = RetentionSettings("shop", "n1", POLICY, ["far"], is_bucket=True)
RECORDS = RetentionRecords(
    location="far",
    settings=SETTINGS,
    owner=Owner("shop", OURS),
    members=["n1"],
    now_ms=NOW_MS,
    evidence=BackupEvidence(1, ()),
    runs=(),
    hold=None,
    follows_automatic_recovery=False,
    recorded_policy_age=None,
    last_result=None,
    unreadable=(),
)


def count_policy_age_from(days_ago: int) -> PolicyAge:
    return PolicyAge(str(astuple(POLICY)), NOW_MS - days_ago * DAY_MS, 0)


@pytest.mark.parametrize(
    ("is_automatic", "old_days", "window_days", "holds_segments"),
    [
        (True, 7, 7, False),
        (True, 1, 2, False),
        (True, None, 2, True),
        (False, 7, 2, True),
        (False, 1, 2, False),
    ],
)
def test_deploy_widens_the_window_and_another_restore_holds_the_segments(
    is_automatic, old_days, window_days, holds_segments
):
    old_policy = None if old_days is None else replace(POLICY, changes_days=old_days)
    hold = RetentionHold(2, 100, NOW_MS - 3 * DAY_MS, old_policy)
    records = replace(RECORDS, hold=hold, follows_automatic_recovery=is_automatic)
    facts = LocationFacts(records, TimelineCheck(), {})
    assert facts.hold_on_snapshots == hold
    assert facts.policy.changes_days == window_days
    assert (facts.hold_on_segments is not None) is holds_segments


@pytest.mark.parametrize("hold", [None, RetentionHold(2, 100, NOW_MS, None)])
def test_recovery_without_a_stored_policy_is_not_a_deploy(hold):
    assert replace(RECORDS, hold=hold, follows_automatic_recovery=True).deployed_ms is None


@pytest.mark.parametrize(("is_manual", "counted_days"), [(False, 7), (True, 1), (None, 1)])
def test_only_a_scheduled_run_explains_a_whole_interval(is_manual, counted_days):
    records = replace(
        RECORDS,
        settings=replace(SETTINGS, interval_ms=7 * DAY_MS),
        runs=[] if is_manual is None else [Run(NOW_MS, NOW_MS, "n1", "m1", by_hand=is_manual)],
        recorded_policy_age=count_policy_age_from(7),
    )
    assert records.policy_age.age_ms // DAY_MS == counted_days


@pytest.mark.parametrize(
    ("awaits_policy_age", "last_warning", "is_silent"),
    [(True, None, True), (True, "it was blocked before", False), (False, None, False)],
)
def test_only_the_wait_after_a_pause_is_silent(awaits_policy_age, last_warning, is_silent):
    records = replace(
        RECORDS,
        recorded_policy_age=count_policy_age_from(60),
        last_result=Pruned(NOW_MS, 0, last_warning),
    )
    plan = RetentionPlan((), doubt="too many", _awaits_policy_age=awaits_policy_age)
    warning = None if is_silent else "nothing is deleted: too many; see heroctl snapshot prune"
    assert decide_automatic_pass(records, plan) == AutomaticPass(False, warning)


@pytest.mark.parametrize(("verified_ms", "is_write_only"), [(None, True), (NOW_MS, False)])
def test_destination_is_write_only_if_its_newest_copy_was_not_read(verified_ms, is_write_only):
    copies = {"far": Copy(CopyState.OK, NOW_MS, verified_ms)}
    archive = replace(build_archive_record(outline_of(0)), copies=copies)
    assert replace(RECORDS, evidence=BackupEvidence(1, [archive])).is_write_only is is_write_only
    assert not RECORDS.is_write_only


def test_object_is_skipped_only_while_it_is_locked():
    archive = build_archive_record(outline_of(40))
    head = ObjectHead(1000, 0, {}, locked_until_ms=NOW_MS)
    assert find_reason_to_skip(archive.name, head, archive, RECORDS.owner, NOW_MS - 1)
    assert find_reason_to_skip(archive.name, head, archive, RECORDS.owner, NOW_MS) is None


def test_snapshot_of_a_copy_with_the_same_id_is_skipped():
    archive = build_archive_record(outline_of(40, cluster="staging"))
    head = ObjectHead(1000, 0, {})
    assert find_reason_to_skip(archive.name, head, archive, RECORDS.owner, NOW_MS)


def test_segments_that_remain_after_continuous_backup_was_turned_off_are_planned():
    records = replace(RECORDS, settings=replace(SETTINGS, policy=RetentionPolicy(30, 3)))
    facts = LocationFacts(records, TimelineCheck(), {})
    plan = RetentionPlan((), base=build_archive_record(outline_of(0)).name)
    left = ListedObject(segment_name(3), 1, NOW_MS - 3 * DAY_MS)
    assert plan_segments(facts, plan, [left], ()).deletes == (left.name,)
    assert plan_segments(facts, plan, (), ()) is None


@pytest.mark.parametrize(
    ("deletes", "age_days", "is_overdue"),
    [(("a",), 38, True), (("a",), 37, False), (("gone",), 38, False), ((), 38, False)],
)
def test_lifecycle_rule_has_the_retention_period_an_interval_and_a_week(
    deletes, age_days, is_overdue
):
    plan = RetentionPlan((), segments=SegmentPrunePlan(deletes, ""))
    listed = [ListedObject("a", 1, NOW_MS - age_days * DAY_MS)]
    assert is_lifecycle_rule_overdue(RECORDS, plan, (), listed) is is_overdue
