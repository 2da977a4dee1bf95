"""Tests for the limits of what self-repair may replace."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.backup.inventory.findings import build_finding
from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.backup.naming.ownership import Owner
from heroctl_core.backup.repair.rules import (
    ClusterCondition,
    Condition,
    OtherCopies,
    RepairFacts,
    Step,
    decide_repair,
    has_disappeared,
    list_wrong_sizes,
    was_deleted,
)
from heroctl_core.base.clock import DAY_MS
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.services.backup_records.backup_records import Archive, Copy, CopyState

CLUSTER_ID = "a1" * 16
NOW_MS = 1000 * DAY_MS
CONTINUOUS = RetentionPolicy(30, 1, changes_days=7)
DAILY = RetentionPolicy(30, 1)


def make_archive(age_days: int, revision: int) -> Archive:
    identity = CLUSTER_ID, 2, revision, NOW_MS - age_days * DAY_MS
    name = build_archive_name("prod", *identity, "0" * 64)
    return Archive(name, *identity, 1, "0" * 64, copies={"far": Copy(CopyState.OK, 0)})


ARCHIVES = {age: make_archive(age, 100 - age) for age in (1, 8, 20, 40)}
FACTS = RepairFacts(
    "far",
    Owner("prod", CLUSTER_ID),
    (2, "b2"),
    ClusterCondition(),
    CONTINUOUS,
    NOW_MS,
    [*ARCHIVES.values()],
    runs=(),
    deleted=(),
    listed={},
)


@pytest.mark.parametrize(
    ("policy", "days_later", "ages"),
    [(CONTINUOUS, 0, [1, 8]), (DAILY, 0, [1, 8, 20]), (CONTINUOUS, 99, [1]), (DAILY, 99, [1])],
)
def test_only_snapshots_in_the_window_are_replaced(
    policy: RetentionPolicy, days_later: int, ages: list[int]
) -> None:
    facts = replace(FACTS, policy=policy, now_ms=NOW_MS + days_later * DAY_MS)
    steps = {
        age: decide_repair(build_finding(archive.name, NOW_MS, "listing"), facts, Condition.BAD)
        for age, archive in ARCHIVES.items()
    }
    assert [age for age, step in steps.items() if step is Step.REPLACE] == ages


@pytest.mark.parametrize(
    ("generation", "revision", "step"),
    [(2, 93, Step.REPLACE), (2, 92, Step.FORGET), (1, 93, Step.WAIT)],
)
def test_only_own_segments_after_the_base_snapshot_are_replaced(
    generation: int, revision: int, step: Step
) -> None:
    extent = f"r{revision:012}-after-{revision - 1:012}"
    name = f"heroctl-{CLUSTER_ID[:12]}-{extent}-g{generation}-b2-e1-{'0' * 16}.piece"
    assert decide_repair(build_finding(name, NOW_MS, "listing"), FACTS, Condition.BAD) is step


def test_snapshot_in_the_same_second_as_a_finding_lets_the_loss_be_reported() -> None:
    finding = build_finding(ARCHIVES[8].name, ARCHIVES[1].created_ms + 100, "listing")
    assert decide_repair(finding, FACTS, Condition.BAD, OtherCopies.NONE) is Step.REPORT_LOST


@pytest.mark.parametrize("records", [{"deleted": [ARCHIVES[1].name]}, {"archives": []}])
def test_snapshot_counts_as_deleted_only_once_it_has_left_the_listing(records):
    name = ARCHIVES[1].name
    finding = build_finding(name, NOW_MS, "verification")
    facts = replace(FACTS, **records)
    assert was_deleted(finding, facts)
    assert not was_deleted(finding, replace(facts, listed={name: 1}))
    assert not was_deleted(replace(finding, name=None), facts)


@pytest.mark.parametrize(
    ("cluster", "location", "state", "is_damage"),
    [
        ("prod", "far", CopyState.OK, True),
        ("prod", "far", CopyState.PENDING, False),
        ("prod", "near", CopyState.OK, False),
        ("staging", "far", CopyState.OK, False),
    ],
)
def test_wrong_size_is_damage_only_in_a_copy_that_the_cluster_has_stored(
    cluster, location, state, is_damage
):
    archive = replace(ARCHIVES[1], copies={location: Copy(state, 0)})
    owner = Owner(cluster, CLUSTER_ID)
    facts = replace(FACTS, owner=owner, archives=[archive], listed={archive.name: 0})
    assert bool(list_wrong_sizes(facts)) is is_damage


@pytest.mark.parametrize(
    ("state", "is_missing", "expected"),
    [(CopyState.OK, True, True), (CopyState.OK, False, False), (CopyState.FAILED, True, False)],
)
def test_neither_damage_nor_a_failed_upload_is_a_disappearance(state, is_missing, expected):
    archive = replace(ARCHIVES[1], copies={"far": Copy(state, 0)})
    finding = build_finding(archive.name, NOW_MS, "listing", is_missing=is_missing)
    assert has_disappeared(finding, replace(FACTS, archives=[archive])) is expected


@pytest.mark.parametrize(("lost_until", "step"), [(None, Step.WAIT), (80, Step.FORGET)])
def test_reported_loss_of_a_truncated_snapshot_ends_with_the_window(lost_until, step):
    name = ARCHIVES[40].name
    finding = replace(build_finding(name, NOW_MS, "listing"), lost_until=lost_until)
    assert decide_repair(finding, replace(FACTS, listed={name: 0}), Condition.BAD) is step
