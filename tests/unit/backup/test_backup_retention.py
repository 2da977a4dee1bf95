"""What retention deletes, what it leaves, and the reasons that it gives."""

from __future__ import annotations

import pytest

from heroctl_core.backup.names import build_archive_name
from heroctl_core.backup.retention import DAY_MS, RetentionPlan, plan_retention, plan_versions
from heroctl_core.catalogue.backup_records import RestoreTest, Run, RunState, Verdict
from heroctl_core.config.model import Keep
from heroctl_core.config.retention_policy import Policy
from heroctl_core.errors import ConfigError

NOW_MS = 1_797_390_000_000  # 2026-12-16T03:00:00Z
OURS, THEIRS = "a1" * 16, "b2" * 16
MONTH = Policy(retention_days=30, keep_at_least=3)


def archive(days_ago: float, *, cluster_id: str = OURS, revision: int | None = None) -> str:
    """The name of a backup of a cluster whose revision grows by ten each day."""
    created_ms = NOW_MS - int(days_ago * DAY_MS)
    revision = 10_000 - int(days_ago * 10) if revision is None else revision
    return build_archive_name("shop", cluster_id, 1, revision, created_ms, f"{revision:064x}")


def daily(days: int, *, newest: int = 0) -> list[str]:
    """A backup of each day, the newest first."""
    return [archive(age) for age in range(newest, newest + days)]


def run(made: str | None, days_ago: float = 0) -> Run:
    """The run that made an archive, or failed."""
    began_ms = NOW_MS - int(days_ago * DAY_MS)
    state = RunState.DONE if made else RunState.FAILED
    return Run(began_ms, began_ms, "n1", "m1", state=state, archive=made)


def plan(
    names: list[str], policy: Policy = MONTH, now_ms: int = NOW_MS, **known: object
) -> RetentionPlan:
    """The plan when every copy is verified and the last run made the first of them."""
    facts = {"cluster_id": OURS, "verified": set(names), "last_run": run(names[0]), **known}
    return plan_retention(names, policy, now_ms, **facts)  # type: ignore[arg-type]


def reason(found: RetentionPlan, name: str) -> str:
    """What a plan says about an object."""
    return next(verdict.reason for verdict in found.verdicts if verdict.name == name)


def test_what_is_older_than_retention_days_is_deleted() -> None:
    """The guide's rule, day by day: each new backup lets one go."""
    names = daily(32)
    found = plan(names)
    assert found.deletes == (names[31], names[30])
    assert reason(found, names[31]) == "older than 30 days"
    assert reason(found, names[29]) == "not older than 30 days"
    assert (found.blocked, found.doubt) == (None, None)


def a_test(verdict: Verdict, archive: str | None = None, days_ago: float = 0) -> RestoreTest:
    """A restore test of an archive that ended so."""
    began_ms = NOW_MS - int(days_ago * DAY_MS)
    return RestoreTest(began_ms, began_ms, verdict, archive)


def test_after_a_failed_restore_test_the_last_good_backup_stays() -> None:
    """Nobody knows whether anything newer can be restored. What is older than it may go."""
    names = daily(60)
    failed = [a_test(Verdict.FAILED, names[0]), a_test(Verdict.FAILED, names[31], 31)]
    tests = [*failed, a_test(Verdict.PASSED, names[40], 40), a_test(Verdict.PASSED, names[50], 50)]
    found = plan(names, tests=tests)
    assert found.deletes == tuple(reversed(names[41:]))
    assert "until a restore test passes" in reason(found, names[40])
    assert "until a restore test passes" in reason(found, names[35])
    assert plan(names, tests=failed).deletes == ()
    assert plan(names, tests=[a_test(Verdict.PASSED, names[0]), *tests]) == plan(names)


@pytest.mark.parametrize("verdict", [Verdict.ERROR, Verdict.CANNOT_TEST])
def test_a_restore_test_without_a_verdict_says_nothing_of_backups(verdict: Verdict) -> None:
    """What counts is the one before it."""
    names, unknown = daily(40), a_test(verdict)
    assert plan(names, tests=[unknown]) == plan(names)
    assert plan(names, tests=[unknown, a_test(Verdict.PASSED, names[5])]) == plan(names)
    assert plan(names, tests=[unknown, a_test(Verdict.FAILED, names[5])]).deletes == ()


def test_former_versions_go_by_the_rules_of_what_is_there() -> None:
    """But never one whose object is there, which may be forged; and at once when the same backup is
    there with another key, since the old key still opens it."""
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


def test_a_name_does_not_decide_which_is_newest() -> None:
    """A renamed cluster's new backups have names that come first."""
    renamed = build_archive_name("a-new-name", OURS, 1, 10_000, NOW_MS, "0" * 64)
    old = [archive(age) for age in (40, 50, 60)]
    found = plan([renamed, *old], Policy(30, 1))
    assert found.deletes == tuple(reversed(old))
    assert reason(found, renamed) == "the newest verified one"


def test_the_node_that_made_it_does_not_matter() -> None:
    """Neither names nor records of the node are looked at."""
    names = daily(32)
    elsewhere = Run(NOW_MS, NOW_MS, "renamed", "m2", state=RunState.DONE, archive=names[0])
    assert plan(names, last_run=elsewhere) == plan(names)


def test_objects_of_others_are_never_touched() -> None:
    """Another cluster's backups in the same bucket, and files of people."""
    theirs = archive(400, cluster_id=THEIRS)
    names = [*daily(32), theirs, "notes.txt", "heroctl-shop.tar.gz"]
    found = plan(names)
    assert found.deletes == plan(daily(32)).deletes
    assert reason(found, theirs) == "belongs to another cluster"
    assert reason(found, "notes.txt") == "not a HeroCtl snapshot"


def test_backups_that_fail_for_weeks_leave_all_old_ones() -> None:
    """Age alone would have deleted them all."""
    names = daily(40, newest=60)
    found = plan(names, last_run=run(None))
    assert found.deletes == ()
    assert found.blocked == (
        "there is no verified backup here of the last run, which began at 2026-12-16T03:00:00Z"
    )


def test_a_copy_that_nobody_read_back_permits_nothing() -> None:
    """The new backup must be verified at this destination, and one of them at least."""
    names = daily(32)
    assert plan(names, verified=set(names[1:])).blocked is not None
    nothing = plan(names, verified=set(), last_run=None)
    assert nothing.blocked == "no backup is verified here yet"


def test_keep_at_least_prefers_verified_ones() -> None:
    """A retention shorter than the schedule's interval leaves that many good ones."""
    names = [archive(30 * month) for month in range(6)]
    found = plan(names, Policy(7, 3), verified={names[0], names[3], names[4]})
    assert set(found.deletes) == {names[1], names[2], names[5]}
    assert reason(found, names[4]) == "one of the 3 that always stay"


def test_an_empty_policy_is_refused() -> None:
    """It would mean everything."""
    for days, least in ((0, 3), (30, 0), (-1, 1)):
        with pytest.raises(ConfigError, match="would delete every backup"):
            Policy(days, least)


def test_a_mistyped_policy_needs_a_yes() -> None:
    """3 instead of 30 days is no reason to lose a month at once."""
    found = plan(daily(30), Policy(3, 1))
    assert len(found.deletes) == 27
    assert found.doubt == (
        "27 of 30 backups would be deleted at once, as after a change of the policy or of a clock"
    )


def test_a_clock_that_is_ahead_needs_a_yes() -> None:
    """A leader's first entry takes its clock as it is, and all backups look old. A long
    pause looks the same."""
    names = [archive(0), *daily(30, newest=400)]
    found = plan(names)
    assert len(found.deletes) == 28
    assert found.doubt is not None


@pytest.mark.parametrize("days", [2, 365])
def test_nothing_is_deleted_when_the_clock_went_back(days: int) -> None:
    """Neither when the newest backup is of tomorrow, nor the last run."""
    names = daily(40)
    found = plan(names, now_ms=NOW_MS - days * DAY_MS)
    assert found.deletes == ()
    late = plan(names, last_run=run(names[0], days_ago=-days))
    assert late.blocked is not None
    assert late.blocked.startswith("a clock is wrong: the last run began at ")


@pytest.mark.parametrize("is_known", [True, False])
def test_a_backup_of_a_clock_that_went_back_lets_nothing_go(*, is_known: bool) -> None:
    """Its own date is no later than now, by the state's time or by that clock."""
    behind = archive(7, revision=10_001)
    now_ms = NOW_MS if is_known else NOW_MS - 7 * DAY_MS
    found = plan([behind, *daily(50)], now_ms=now_ms, last_run=run(behind, days_ago=7))
    assert found.deletes and found.doubt == (
        "a clock was wrong: the newest backup is dated 2026-12-09T03:00:00Z, and 7 from before it "
        "are dated later"
    )
    repaired = archive(-1, revision=10_002)
    assert plan([repaired, behind, *daily(50)], now_ms=NOW_MS + DAY_MS).doubt is None


def test_one_backup_of_a_wrong_future_does_not_stop_retention() -> None:
    """It was made while a clock was a year ahead. It stays; newer states show that the
    time is right again: two of them, for one may as well be what is wrong."""
    future = archive(-365, revision=9_995)
    names = [*daily(32), future]
    found = plan(names)
    assert found.deletes == plan(daily(32)).deletes
    assert reason(found, future) == "dated in the future"
    assert found.doubt is not None
    assert plan([archive(-1), *names], now_ms=NOW_MS + DAY_MS).doubt is None


def test_the_newest_state_stays_also_with_an_old_date() -> None:
    """A clock that was a year behind makes the newest backup look old."""
    behind = archive(365, revision=10_001)
    names = [behind, *daily(5, newest=1)]
    assert behind not in plan(names).deletes


def test_the_last_of_each_period_stays() -> None:
    """Days, weeks, months and years with a backup are counted, in UTC; reasons name them."""
    names = daily(800)
    keep = Keep(daily=2, weekly=2, monthly=3, yearly=5)
    found = plan(names, Policy(1, 1, keep))
    kept = {v.name[13:21]: v.reason for v in found.verdicts if not v.delete}
    assert kept == {
        "20261216": "the newest verified one",
        "20261215": "daily: the last one of 2026-12-15",
        "20261213": "weekly: the last one of 2026-W50",
        "20261130": "monthly: the last one of 2026-11",
        "20261031": "monthly: the last one of 2026-10",
        "20251231": "yearly: the last one of 2025",
        "20241231": "yearly: the last one of 2024",
    }
