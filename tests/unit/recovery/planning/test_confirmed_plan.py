"""Tests for checking that a confirmed plan is still valid."""

from __future__ import annotations

from dataclasses import replace

import pytest

from heroctl_core.errors import CommandRejected
from heroctl_core.recovery.facts import Loss, RestoreOptions, TargetFacts
from heroctl_core.recovery.planning.confirmed_plan import check_plan_unchanged
from heroctl_core.recovery.planning.plan import RestorePlan, make_plan
from tests.harness.backups.restore_plans import ARCHIVE, NOW, PRESENT

JOBS = Loss("jobs", 1, 0, 0, digest=7)
METRICS = Loss("metrics", 3, 0, 0, digest=9)
FORCED = RestoreOptions(force_bootstrap=True)
ONLINE = RestoreOptions(online=True)


def plan(
    options: RestoreOptions, present: TargetFacts = PRESENT, losses: tuple[Loss, ...] = ()
) -> RestorePlan:
    return make_plan(
        ARCHIVE, present, (), options, restore_id="mine", now_ms=NOW, losses=(JOBS, *losses)
    )


@pytest.mark.parametrize("options", [FORCED, ONLINE])
def test_irrelevant_differences_keep_the_plan_valid(options: RestoreOptions) -> None:
    check_plan_unchanged(plan(options), plan(options))
    check_plan_unchanged(plan(options), plan(options, replace(PRESENT, doubtful=2)))
    if options.online:
        written = replace(PRESENT, revision=PRESENT.revision + 5)
        check_plan_unchanged(plan(options), plan(options, written, (METRICS,)))


@pytest.mark.parametrize(
    ("options", "present", "losses", "words"),
    [
        (FORCED, replace(PRESENT, revision=118), (), "the state has changed"),
        (FORCED, replace(PRESENT, known_index=131), (), "the state has changed"),
        (FORCED, PRESENT, (Loss("secrets", 0, 1, 0),), "secrets changed since"),
        (ONLINE, PRESENT, (Loss("acl", 0, 0, 1), Loss("ext-notes", 1, 0, 0)), "acl and ext-notes"),
        (ONLINE, replace(PRESENT, lineage=((1, "x"),)), (), "the state has changed"),
    ],
)
def test_changed_plan_is_a_conflict(
    options: RestoreOptions, present: TargetFacts, losses: tuple[Loss, ...], words: str
) -> None:
    with pytest.raises(CommandRejected, match=words) as caught:
        check_plan_unchanged(plan(options), plan(options, present, losses))
    assert caught.value.exit_code == 14
    assert "review the new plan" in str(caught.value.hint)
    assert options.online or "--yes" not in str(caught.value.hint)


def test_same_count_with_another_digest_is_a_conflict() -> None:
    with pytest.raises(CommandRejected, match="jobs changed since"):
        check_plan_unchanged(plan(ONLINE), replace(plan(ONLINE), losses=(replace(JOBS, digest=8),)))
