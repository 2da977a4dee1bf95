"""Tests for retention plans and their reasons."""

from __future__ import annotations

import pytest

from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.backup.naming.ownership import Owner, TimelineCheck
from heroctl_core.backup.pruning.retention import (
    RetentionFacts,
    RetentionPlan,
    plan_retention,
    plan_versions,
)
from heroctl_core.base.clock import DAY_MS
from heroctl_core.config.model import Keep
from heroctl_core.config.retention_policy import RetentionPolicy
from heroctl_core.errors import ConfigError
from heroctl_core.services.backup_records.backup_records import RestoreTest, Run, RunState, Verdict

NOW_MS = 1_797_390_000_000  # 2026-12-16T03:00:00Z
OURS = "a1" * 16
THEIRS = "b2" * 16
MONTH = RetentionPolicy(retention_days=30, keep_at_least=3)


def archive(days_ago: float, *, cluster_id: str = OURS, revision: int | None = None) -> str:
    """Return a backup name for a cluster whose revision grows by ten each day."""
    created_ms = NOW_MS - int(days_ago * DAY_MS)
    revision = 10_000 - int(days_ago * 10) if revision is None else revision
    return build_archive_name("shop", cluster_id, 1, revision, created_ms, f"{revision:064x}")


def daily(days: int, *, newest: int = 0) -> list[str]:
    """Return one backup name per day, newest first."""
    return [archive(age) for age in range(newest, newest + days)]


def run(made: str | None, days_ago: float = 0) -> Run:
    """Return the run that made an archive, or a failed one."""
    began_ms = NOW_MS - int(days_ago * DAY_MS)
    state = RunState.DONE if made else RunState.FAILED
    return Run(began_ms, began_ms, "n1", "m1", state=state, archive=made)


def plan(
    names: list[str], policy: RetentionPolicy = MONTH, now_ms: int = NOW_MS, **known: object
) -> RetentionPlan:
    """Plan retention with every copy verified and the first name from the last run."""
    facts = {
        "owner": Owner("shop", OURS),
        "verified": set(names),
        "last_run": run(names[0]),
        **known,
    }
    return plan_retention(names, policy, now_ms, RetentionFacts(**facts))  # type: ignore[arg-type]


def reason(found: RetentionPlan, name: str) -> str:
    """Return the plan's reason for an object."""
    return next(verdict.reason for verdict in found.verdicts if verdict.name == name)


def test_backups_older_than_retention_days_are_deleted() -> None:
    names = daily(32)
    found = plan(names)
    assert found.deletes == (names[31], names[30])
    assert reason(found, names[31]) == "older than 30 days"
    assert reason(found, names[29]) == "not older than 30 days"
    assert (found.blocked, found.doubt) == (None, None)


def make_restore_test(
    verdict: Verdict, archive: str | None = None, days_ago: float = 0
) -> RestoreTest:
    began_ms = NOW_MS - int(days_ago * DAY_MS)
    return RestoreTest(began_ms, began_ms, verdict, archive)


def test_failed_restore_test_holds_backups_since_the_last_pass() -> None:
    names = daily(60)
    failed = [
        make_restore_test(Verdict.FAILED, names[0]),
        make_restore_test(Verdict.FAILED, names[31], 31),
    ]
    tests = [
        *failed,
        make_restore_test(Verdict.PASSED, names[40], 40),
        make_restore_test(Verdict.PASSED, names[50], 50),
    ]
    found = plan(names, tests=tests)
    assert found.deletes == tuple(reversed(names[41:]))
    assert "until a restore test passes" in reason(found, names[40])
    assert "until a restore test passes" in reason(found, names[35])
    assert plan(names, tests=failed).deletes == ()
    assert plan(names, tests=[make_restore_test(Verdict.PASSED, names[0]), *tests]) == plan(names)


def test_failed_restore_test_holds_a_later_state_despite_an_earlier_date() -> None:
    """The clock was behind when that backup was taken, after the last test that passed."""
    names = daily(60)
    backdated = archive(45.5, revision=9_605)
    tests = [
        make_restore_test(Verdict.FAILED, names[0]),
        make_restore_test(Verdict.PASSED, names[40], 40),
    ]
    found = plan([*names, backdated], tests=tests)
    assert found.deletes == tuple(reversed(names[41:]))
    assert "until a restore test passes" in reason(found, backdated)


def test_failed_restore_test_holds_a_later_date_despite_an_earlier_state() -> None:
    """The cluster was rolled back after the last test that passed."""
    names = daily(60)
    rolled_back = archive(35.5, revision=9_505)
    tests = [
        make_restore_test(Verdict.FAILED, names[0]),
        make_restore_test(Verdict.PASSED, names[40], 40),
    ]
    assert plan([*names, rolled_back], tests=tests).deletes == tuple(reversed(names[41:]))


@pytest.mark.parametrize(("passed_days_ago", "base_days_ago"), [(10, 10), (2, 7)])
def test_base_snapshot_precedes_both_the_window_and_the_suspect_backups(
    passed_days_ago: int, base_days_ago: int
) -> None:
    names = daily(12)
    tests = [
        make_restore_test(Verdict.FAILED, names[0]),
        make_restore_test(Verdict.PASSED, names[passed_days_ago], passed_days_ago),
    ]
    policy = RetentionPolicy(30, 3, changes_days=7)
    assert plan(names, policy, tests=tests).base == names[base_days_ago]


@pytest.mark.parametrize("verdict", [Verdict.ERROR, Verdict.CANNOT_TEST])
def test_inconclusive_restore_test_is_ignored(verdict: Verdict) -> None:
    names = daily(40)
    unknown = make_restore_test(verdict)
    assert plan(names, tests=[unknown]) == plan(names)
    assert plan(names, tests=[unknown, make_restore_test(Verdict.PASSED, names[5])]) == plan(names)
    assert plan(names, tests=[unknown, make_restore_test(Verdict.FAILED, names[5])]).deletes == ()


def test_noncurrent_versions_follow_the_same_policy() -> None:
    """An overwritten version is kept, because the current object may be forged."""
    names = daily(32)
    rewrapped = names[2].replace("-00000000.tar.gz", "-ffffffff.tar.gz")
    present = [*names[:2], rewrapped, *names[3:6]]
    young, old, with_old_key, overwritten = (
        f"{name}?versionId={at}"
        for at, name in enumerate([names[7], names[31], names[2], names[3]])
    )
    versions = [young, old, with_old_key, overwritten]
    judged = plan([*present, *versions], verified=set(present))
    found = plan_versions(judged, versions, present)
    assert set(found.deletes) == {old, with_old_key}
    assert reason(found, with_old_key) == "a copy under another key exists"
    assert {verdict.name for verdict in found.verdicts} == set(versions)
    blocked = plan_versions(plan([*present, *versions], verified=()), versions, present)
    assert blocked.blocked and not blocked.deletes


def test_noncurrent_version_of_a_foreign_object_is_kept() -> None:
    present = daily(3)
    version = "notes.txt?versionId=1"
    found = plan_versions(plan([*present, version]), [version], present)
    assert found.deletes == ()
    assert reason(found, version) == "not a HeroCtl snapshot"


def test_only_an_unexpired_version_needs_its_copy_verified() -> None:
    """A damaged copy must not keep an expired version alive."""
    names = daily(32)
    present = [name.replace("-00000000.tar.gz", "-ffffffff.tar.gz") for name in names]
    recent = f"{names[2]}?versionId=1"
    expired = f"{names[31]}?versionId=2"
    found = plan_versions(plan([*present, recent, expired]), [recent, expired], present)
    assert found.deletes == (expired, recent)
    required_copies = {verdict.name: verdict.instead for verdict in found.verdicts}
    assert required_copies == {recent: present[2], expired: None}


def test_snapshot_with_the_same_id_and_another_name_does_not_count() -> None:
    renamed = build_archive_name("a-new-name", OURS, 1, 10_000, NOW_MS, "0" * 64)
    old = [archive(age) for age in (40, 50, 60)]
    found = plan([*old, renamed], RetentionPolicy(30, 1))
    assert found.deletes == tuple(reversed(old[1:]))
    assert reason(found, renamed) == "belongs to another cluster"


def test_node_of_the_last_run_does_not_matter() -> None:
    names = daily(32)
    elsewhere = Run(NOW_MS, NOW_MS, "renamed", "m2", state=RunState.DONE, archive=names[0])
    assert plan(names, last_run=elsewhere) == plan(names)


def test_foreign_objects_are_never_deleted() -> None:
    theirs = archive(400, cluster_id=THEIRS)
    names = [*daily(32), theirs, "notes.txt", "heroctl-shop.tar.gz"]
    found = plan(names)
    assert found.deletes == plan(daily(32)).deletes
    assert reason(found, theirs) == "belongs to another cluster"
    assert reason(found, "notes.txt") == "not a HeroCtl snapshot"


def test_safety_copy_is_kept_and_called_a_safety_copy() -> None:
    copy = "before-restore-1-19bdc726658c21a0.tar.gz"
    found = plan([*daily(32), copy])
    assert found.deletes == plan(daily(32)).deletes
    assert reason(found, copy) == "a safety copy of the state before a restore"


def test_failing_backups_block_deletion() -> None:
    names = daily(40, newest=60)
    found = plan(names, last_run=run(None))
    assert found.deletes == ()
    assert found.blocked == (
        "this destination has no verified backup from the last run, which began at "
        "2026-12-16T03:00:00Z"
    )


def test_unverified_newest_copy_blocks_deletion() -> None:
    names = daily(32)
    assert plan(names, verified=set(names[1:])).blocked is not None
    nothing = plan(names, verified=set(), last_run=None)
    assert nothing.blocked == "no backup has been verified at this destination yet"


def test_verified_backups_expire_without_the_record_of_a_run() -> None:
    names = daily(31)
    assert plan(names, last_run=None).deletes == (names[30],)


def test_plan_is_not_blocked_while_nothing_has_expired() -> None:
    found = plan(daily(5), last_run=run(None))
    assert (found.blocked, found.doubt, found.base) == (None, None, None)


@pytest.mark.parametrize(
    "timelines", [TimelineCheck(other_history="see far"), TimelineCheck(outage="see far")]
)
def test_possible_timeline_conflict_blocks_deletion(timelines: TimelineCheck) -> None:
    found = plan(daily(32), timelines=timelines)
    assert (found.deletes, found.base) == ((), None)
    assert "see far" in str(found.blocked)


def test_future_date_of_the_newest_state_blocks_deletion() -> None:
    found = plan([archive(-2), *daily(32)])
    assert found.deletes == ()
    assert found.blocked == "a clock is wrong: the newest backup is dated 2026-12-18T03:00:00Z"


def test_keep_at_least_prefers_verified_backups() -> None:
    names = [archive(30 * month) for month in range(6)]
    found = plan(names, RetentionPolicy(7, 3), verified={names[0], names[3], names[4]})
    assert set(found.deletes) == {names[1], names[2], names[5]}
    assert reason(found, names[4]) == "kept by keep_at_least: 3"


def test_policy_that_keeps_nothing_is_rejected() -> None:
    for days, least in ((0, 3), (30, 0), (-1, 1)):
        with pytest.raises(ConfigError, match="would delete every backup"):
            RetentionPolicy(days, least)


def test_much_shorter_policy_needs_confirmation() -> None:
    found = plan(daily(30), RetentionPolicy(3, 1))
    assert len(found.deletes) == 27
    assert found.doubt == (
        "27 of 30 backups would be deleted in one pass, which suggests a changed retention policy "
        "or a wrong clock; retention resumes by itself after 3 days of regular backups"
    )


def test_expired_backups_of_another_node_do_not_delay_a_small_deletion() -> None:
    """A former leader that is offline cannot prune its directory."""
    names = daily(31)
    found = plan(names, other_nodes=[daily(60, newest=31)])
    assert (found.deletes, found.doubt) == ((names[30],), None)


def test_clock_jump_forward_needs_confirmation() -> None:
    names = [archive(0), *daily(30, newest=400)]
    found = plan(names)
    assert len(found.deletes) == 28
    assert found.doubt is not None


@pytest.mark.parametrize("days", [2, 365])
def test_nothing_is_deleted_after_the_clock_went_back(days: int) -> None:
    names = daily(40)
    found = plan(names, now_ms=NOW_MS - days * DAY_MS)
    assert found.deletes == ()
    late = plan(names, last_run=run(names[0], days_ago=-days))
    assert late.blocked is not None
    assert late.blocked.startswith("a clock is wrong: the last run began at ")


@pytest.mark.parametrize("is_known", [True, False])
def test_backdated_newest_backup_needs_confirmation(*, is_known: bool) -> None:
    behind = archive(7, revision=10_001)
    now_ms = NOW_MS if is_known else NOW_MS - 7 * DAY_MS
    found = plan([behind, *daily(50)], now_ms=now_ms, last_run=run(behind, days_ago=7))
    assert found.deletes and found.doubt == (
        "a clock was wrong: the newest backup is dated 2026-12-09T03:00:00Z, and 7 older backups "
        "have later dates"
    )
    repaired = archive(-1, revision=10_002)
    assert plan([repaired, behind, *daily(50)], now_ms=NOW_MS + DAY_MS).doubt is None


def test_future_dated_backup_is_kept_and_doubt_ends_later() -> None:
    future = archive(-365, revision=9_995)
    names = [*daily(32), future]
    found = plan(names)
    assert found.deletes == plan(daily(32)).deletes
    assert reason(found, future) == "dated in the future"
    assert found.doubt is not None
    assert plan([archive(-1), *names], now_ms=NOW_MS + DAY_MS).doubt is None


def test_newest_state_is_kept_despite_an_old_date() -> None:
    behind = archive(365, revision=10_001)
    names = [behind, *daily(5, newest=1)]
    assert behind not in plan(names).deletes


def test_last_backup_of_each_period_is_kept() -> None:
    names = daily(800)
    keep = Keep(daily=2, weekly=2, monthly=3, yearly=5)
    found = plan(names, RetentionPolicy(1, 1, keep))
    kept = {v.name[13:21]: v.reason for v in found.verdicts if not v.delete}
    assert kept == {
        "20261216": "the newest verified backup",
        "20261215": "daily: the last backup of 2026-12-15",
        "20261213": "weekly: the last backup of 2026-W50",
        "20261130": "monthly: the last backup of 2026-11",
        "20261031": "monthly: the last backup of 2026-10",
        "20251231": "yearly: the last backup of 2025",
        "20241231": "yearly: the last backup of 2024",
    }


@pytest.mark.parametrize(("verified_ages", "kept_age"), [([21, 22], 21), ([], 20)])
def test_period_keeps_its_last_verified_backup_or_else_its_last(
    verified_ages: list[int], kept_age: int
) -> None:
    names = [archive(0), *daily(3, newest=20)]
    verified = {archive(age) for age in (0, *verified_ages)}
    found = plan(names, RetentionPolicy(1, 1, Keep(monthly=2)), verified=verified)
    assert set(names) - set(found.deletes) == {archive(0), archive(kept_age)}


def test_week_that_spans_the_new_year_counts_once() -> None:
    """Counting it in both years would delete the backup of the oldest week too early."""
    names = daily(40, newest=-20)  # The newest is from 2027-01-05.
    found = plan(names, RetentionPolicy(1, 1, Keep(weekly=3)), now_ms=NOW_MS + 20 * DAY_MS)
    kept = {v.name[13:21]: v.reason for v in found.verdicts if not v.delete}
    assert kept == {
        "20270105": "the newest verified backup",
        "20270103": "weekly: the last backup of 2026-W53",
        "20261227": "weekly: the last backup of 2026-W52",
    }


def test_damaged_snapshots_displace_no_other_and_expire() -> None:
    newest, *damaged, expired, older, oldest = map(archive, (0, 31, 32, 33, 40, 41))
    names = [newest, *damaged, expired, older, oldest]
    timelines = TimelineCheck(damaged=frozenset([*damaged, expired]))
    found = plan(names, verified={newest}, timelines=timelines)
    assert found.deletes == (expired,)
