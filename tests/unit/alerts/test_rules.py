"""Tests for the alert rules."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from heroctl_core.alerts.backup_rules import LAG_LIMIT_S
from heroctl_core.alerts.facts import HOUR_MS, BackupFacts, RestoreTestFacts
from heroctl_core.alerts.rules import RULES, evaluate_rules
from heroctl_core.base.clock import DAY_MS
from heroctl_core.limits import BACKUP_RECORDS
from heroctl_core.services.backup_records.backup_records import (
    Archive,
    Copy,
    CopyState,
    RestoreTest,
    Run,
    RunState,
    Verdict,
)
from heroctl_core.services.backup_records.collisions import Collision
from heroctl_core.services.backup_records.damage import DamageFinding
from heroctl_core.services.backup_records.record_types import MissedWrites
from heroctl_core.values.alerts import AlertProblem, Severity
from tests.harness.paths import ROOT
from tests.harness.samples.alert_facts import CALM, NOW_MS, list_problems

MAX_AGE_MS = 48 * HOUR_MS
OK = CopyState.OK


def archive(age_ms: int, **states: CopyState) -> Archive:
    """Return an archive of the given age with a copy at each named destination."""
    created_ms = NOW_MS - age_ms
    copies = {
        name: Copy(state, created_ms, error=None if state is CopyState.OK else "denied")
        for name, state in states.items()
    }
    return Archive(f"a-{age_ms}", "id", 1, 1, created_ms, 1000, "00", copies=copies)


def run(age_ms: int, state: RunState) -> Run:
    started_ms = NOW_MS - age_ms
    return Run(started_ms, started_ms, "n2", "m2", state=state, error="no space")


def test_healthy_node_has_no_alerts() -> None:
    good = archive(HOUR_MS, near=CopyState.OK)
    backups = BackupFacts(max_age_ms=MAX_AGE_MS, destinations=("near",), archives=(good,))
    assert list_problems(CALM) == list_problems(replace(CALM, backups=backups)) == set()


@pytest.mark.parametrize(("late_ms", "is_overdue"), [(-1, False), (0, False), (1, True)])
def test_no_verified_snapshot_for_too_long_is_overdue(late_ms: int, is_overdue: bool) -> None:
    """Neither a finished run nor an unverified copy counts as a success."""
    archives = (
        archive(MAX_AGE_MS + late_ms, near=CopyState.OK),
        archive(HOUR_MS, near=CopyState.UNVERIFIED),
    )
    runs = (run(HOUR_MS, RunState.DONE),)
    facts = replace(CALM, backups=BackupFacts(max_age_ms=MAX_AGE_MS, archives=archives, runs=runs))
    assert (("backup_overdue", "") in list_problems(facts)) is is_overdue


@pytest.mark.parametrize(("more_s", "is_late"), [(-1, False), (0, True)])
def test_lagging_destination_alerts_independently(more_s: int, is_late: bool) -> None:
    exposed = {"near": 0.0, "far": LAG_LIMIT_S + more_s}
    facts = replace(CALM, backups=BackupFacts(max_age_ms=MAX_AGE_MS, lag_s=exposed))
    found = {
        alert.subject: alert.text for alert in evaluate_rules(facts) if alert.name == "changes_late"
    }
    assert found == (
        {"far": "far is missing the changes of the last 15 minutes"} if is_late else {}
    )


def test_collision_is_the_only_advice_and_offers_the_restore_first() -> None:
    backups = BackupFacts(
        max_age_ms=MAX_AGE_MS, collision=Collision("far", "it is ahead", 1), conflict="two"
    )
    alerts = {alert.name: alert for alert in evaluate_rules(replace(CALM, backups=backups))}
    assert "timeline_conflict" not in alerts
    found = alerts["changes_wrong"]
    assert (found.subject, found.text) == ("far", "far: it is ahead")
    assert found.action == (
        f"{found.advice}: heroctl snapshot restore --latest --online --dest far; "
        "or: heroctl backup run --accept-older"
    )


@pytest.mark.parametrize(("near_revision", "needs_far"), [(0, True), (4, True), (5, False)])
def test_missed_writes_at_a_removed_destination_advise_adding_it_again(
    near_revision: int, *, needs_far: bool
) -> None:
    checked = {"near": near_revision, "far": 5}
    missed = MissedWrites("prod", "ab", 1, 1, 9, {}, is_continuous=True, checked=checked)
    backups = BackupFacts(max_age_ms=MAX_AGE_MS, destinations=("near",), missed_writes=missed)
    alerts = {alert.name: alert for alert in evaluate_rules(replace(CALM, backups=backups))}
    found = alerts["restore_missed_writes"]
    assert ("add far to backup.storage again" in found.advice) == needs_far
    assert found.action.endswith("--before 6; or: heroctl backup run --accept-older")


def test_timeline_conflict_is_an_alert() -> None:
    facts = replace(CALM, backups=BackupFacts(max_age_ms=MAX_AGE_MS, conflict="two timelines"))
    [found] = [alert for alert in evaluate_rules(facts) if alert.name == "timeline_conflict"]
    assert found.text == "two timelines" and "--accept-older" in found.action


@pytest.mark.parametrize("ahead_ms", [2 * HOUR_MS, 365 * DAY_MS])
def test_future_dated_success_does_not_count(ahead_ms: int) -> None:
    """It would suppress the overdue alert until its date."""
    ahead = archive(-ahead_ms, near=CopyState.OK)
    old = archive(3 * MAX_AGE_MS, near=CopyState.OK)
    backups = BackupFacts(max_age_ms=MAX_AGE_MS, destinations=("near",), archives=(old, ahead))
    passed = RestoreTest(NOW_MS + ahead_ms, NOW_MS + ahead_ms, Verdict.PASSED)
    tests = RestoreTestFacts(max_age_ms=MAX_AGE_MS, ended=(passed,))
    found = list_problems(replace(CALM, backups=backups, tests=tests))
    assert found == {("backup_overdue", ""), ("copy_failed", "near"), ("restore_test_overdue", "")}


def test_local_copy_suffices_only_without_destinations() -> None:
    here = replace(archive(HOUR_MS), copies={"local@n1": Copy(CopyState.OK, NOW_MS)})
    backups = BackupFacts(max_age_ms=MAX_AGE_MS, archives=(here,))
    assert list_problems(replace(CALM, backups=backups)) == set()
    elsewhere = replace(backups, destinations=("far",))
    found = list_problems(replace(CALM, backups=elsewhere))
    assert found == {("backup_overdue", "")}


@pytest.mark.parametrize(("age_ms", "is_overdue"), [(MAX_AGE_MS, False), (MAX_AGE_MS + 1, True)])
def test_new_cluster_has_time_for_its_first_snapshot(age_ms: int, is_overdue: bool) -> None:
    facts = replace(CALM, since_ms=NOW_MS - age_ms, backups=BackupFacts(max_age_ms=MAX_AGE_MS))
    assert list_problems(facts) == ({("backup_overdue", "")} if is_overdue else set())


def test_failed_backup_alerts_until_the_next_success() -> None:
    failed = run(2 * HOUR_MS, RunState.FAILED)
    done = replace(run(HOUR_MS, RunState.DONE), error=None)
    fresh = archive(3 * HOUR_MS, near=CopyState.OK)
    backups = BackupFacts(max_age_ms=MAX_AGE_MS, runs=(failed,), archives=(fresh,))
    (alert,) = evaluate_rules(replace(CALM, backups=backups))
    assert alert.name == "backup_failed" and "on n2 failed: no space" in alert.text
    running = replace(failed, started_ms=NOW_MS, state=RunState.RUNNING)
    assert list_problems(replace(CALM, backups=replace(backups, runs=(running, failed))))
    assert not list_problems(replace(CALM, backups=replace(backups, runs=(done, failed))))


def test_failing_hook_is_a_local_alert_that_names_the_node_and_the_extension() -> None:
    facts = replace(CALM, hook_problems={"shop": "after_restore failed: OSError()"})
    (alert,) = evaluate_rules(facts)
    assert (alert.name, alert.subject) == ("backup_failed", f"{CALM.node}/shop")
    assert alert.is_local and alert.text.endswith("after_restore failed: OSError()")


def test_secret_omitted_from_the_last_backup_is_an_alert() -> None:
    done = replace(run(HOUR_MS, RunState.DONE), error="without db version 2")
    runs = (run(0, RunState.FAILED), done, run(2 * HOUR_MS, RunState.DONE))
    found = evaluate_rules(replace(CALM, backups=BackupFacts(max_age_ms=MAX_AGE_MS, runs=runs)))
    assert {alert.name: alert.text for alert in found}["secret_closed"] == "without db version 2"


def test_each_destination_is_checked_independently() -> None:
    archives = (
        archive(HOUR_MS, near=CopyState.OK, far=CopyState.FAILED),
        archive(25 * HOUR_MS, near=CopyState.MISSING, far=CopyState.OK),
        archive(MAX_AGE_MS + 1, far=CopyState.OK),
    )
    meant = {"new": Copy(CopyState.PENDING, 0)}
    later = (replace(each, copies={**each.copies, **meant}) for each in archives[:2])
    archives = (*later, archives[2])
    backups = BackupFacts(
        max_age_ms=MAX_AGE_MS, destinations=("near", "far", "new"), archives=archives
    )
    facts = replace(CALM, backups=backups)
    assert list_problems(facts) == {
        ("copy_failed", "far"),
        ("copy_failed", "new"),
        ("copy_missing", "near"),
    }
    texts = {alert.subject: alert.text for alert in evaluate_rules(facts)}
    assert "a-3600000 could not be stored at far: denied" in texts["far"]
    assert "no snapshot was verified at new for 2 days" in texts["new"]


@pytest.mark.parametrize("remote", [CopyState.OK, CopyState.FAILED, CopyState.MISSING])
def test_lost_local_copy_matters_only_without_a_remote_one(remote: CopyState) -> None:
    archives = (archive(HOUR_MS, far=remote, **{"local@a": CopyState.MISSING}),)
    backups = BackupFacts(max_age_ms=MAX_AGE_MS, destinations=("far",), archives=archives)
    is_reported = ("copy_missing", "local@a") in list_problems(replace(CALM, backups=backups))
    assert is_reported == (remote is not CopyState.OK)


def test_newly_added_destination_is_not_late() -> None:
    good = archive(MAX_AGE_MS, near=CopyState.OK)
    backups = BackupFacts(max_age_ms=MAX_AGE_MS, destinations=("near", "new"), archives=(good,))
    assert list_problems(replace(CALM, backups=backups)) == set()


@pytest.mark.parametrize("made_ms", [HOUR_MS, 20 * HOUR_MS])
@pytest.mark.parametrize(("age_ms", "is_firing"), [(HOUR_MS - 1, False), (HOUR_MS, True)])
def test_failing_upload_alerts_after_an_hour(made_ms: int, age_ms: int, is_firing: bool) -> None:
    last = archive(made_ms, far=CopyState.PENDING)
    failing = replace(last.copies["far"], failing_ms=NOW_MS - age_ms)
    archives = (replace(last, copies={"far": failing}), archive(25 * HOUR_MS, far=CopyState.OK))
    backups = BackupFacts(max_age_ms=MAX_AGE_MS, destinations=("far",), archives=archives)
    assert list_problems(replace(CALM, backups=backups)) == (
        {("copy_failed", "far")} if is_firing else set()
    )


def test_blocked_retention_is_a_separate_warning() -> None:
    good = archive(HOUR_MS, near=CopyState.OK)
    kept = {"near": "may not delete"}
    backups = BackupFacts(max_age_ms=MAX_AGE_MS, archives=(good,), retention_warnings=kept)
    (alert,) = evaluate_rules(replace(CALM, backups=backups))
    assert (alert.name, alert.severity) == ("retention_blocked", Severity.WARNING)


def test_blocked_retention_says_once_that_nothing_is_deleted() -> None:
    backups = BackupFacts(max_age_ms=NOW_MS, retention_warnings={"far": "nothing is deleted: 403"})
    (alert,) = evaluate_rules(replace(CALM, backups=backups))
    assert alert.text == "old snapshots at far are not being deleted: 403"


def test_blocked_retention_in_a_backup_directory_names_its_node() -> None:
    backups = BackupFacts(max_age_ms=NOW_MS, retention_warnings={"local@n2": "too many"})
    (alert,) = evaluate_rules(replace(CALM, backups=backups))
    assert "on node n2" in alert.action


@pytest.mark.parametrize(
    ("days", "count", "is_overdue"), [(1, 1, False), (63, 1, True), (1, BACKUP_RECORDS, True)]
)
def test_first_restore_test_of_an_old_cluster_is_awaited_from_its_first_backup(
    days: int, count: int, is_overdue: bool
) -> None:
    backups = BackupFacts(max_age_ms=NOW_MS, runs=(run(days * DAY_MS, RunState.DONE),) * count)
    facts = replace(CALM, backups=backups, tests=RestoreTestFacts(max_age_ms=62 * DAY_MS))
    assert (("restore_test_overdue", "") in list_problems(facts)) is is_overdue


def test_failed_or_overdue_restore_test_is_an_alert() -> None:
    passed = RestoreTest(NOW_MS - DAY_MS, NOW_MS - DAY_MS, Verdict.PASSED)
    tests = RestoreTestFacts(max_age_ms=62 * DAY_MS, ended=(passed,))
    assert not list_problems(replace(CALM, tests=tests))
    for verdict, expected in (
        (Verdict.FAILED, "failed: 3 jobs"),
        (Verdict.CANNOT_TEST, "could not be run: 3 jobs"),
    ):
        last = RestoreTest(NOW_MS, NOW_MS, verdict, error="3 jobs are missing")
        (alert,) = evaluate_rules(replace(CALM, tests=replace(tests, ended=(last, passed))))
        assert alert.name == "restore_test_failed" and expected in alert.text
    for ended in ((), (replace(passed, ended_ms=NOW_MS - 63 * DAY_MS),)):
        overdue = replace(CALM, tests=replace(tests, ended=ended))
        assert list_problems(overdue) == {("restore_test_overdue", "")}


@pytest.mark.parametrize(
    ("change", "key"),
    [
        ({"read_only_ms": NOW_MS - 60_000}, ("read_only", "n1")),
        ({"contested": True}, ("contested", "n1")),
        ({"diverged": "n2 had another state"}, ("state_differs", "")),
        ({"silent": {"n2": 300.0}}, ("member_missing", "n2")),
        ({"certificates": {"n1.crt": NOW_MS + 14 * DAY_MS - 1}}, ("certificate_expires", "n1.crt")),
        ({"certificates": {"n1.crt": NOW_MS}}, ("certificate_expired", "n1.crt")),
        ({"disk": (10**10 - 1, 10**11), "data_dir": "/d"}, None),
        ({"disk": (5 * 2**30 - 1, 10**12)}, ("disk_nearly_full", "n1")),
        ({"slow_disks": {"n2": 0.4}}, ("disk_slow", "n2")),
        ({"slow_links": {"n2": 0.4}}, ("link_slow", "n2")),
        ({"stalling_links": ("n2",)}, ("link_slow", "n2")),
        ({"refused_requests": 100}, ("node_overloaded", "n1")),
        ({"disk": (10**9 - 1, 10**10)}, ("disk_nearly_full", "n1")),
        ({"disk": (10**9, 10**10)}, None),
        ({"state_ahead_s": 180.1}, ("time_ahead", "")),
        ({"state_ahead_s": 180.0}, None),
        ({"clocks": {"n1": 0.0, "n2": 60.1}}, ("clock_wrong", "n2")),
        ({"clocks": {"n1": -86_400.0, "n2": 60.0}}, ("clock_wrong", "n1")),
        ({"failing": {"chat": "the answer was 500"}}, ("channel_failing", "chat")),
        ({"backups": BackupFacts(max_age_ms=500 * DAY_MS, has_key=False)}, ("key_missing", "")),
        (
            {"backups": BackupFacts(max_age_ms=500 * DAY_MS, uncopied_key="ab")},
            ("key_not_copied", ""),
        ),
        ({"read_only_ms": NOW_MS - 59_999}, None),
        ({"silent": {"n2": 299.9}}, None),
        ({"certificates": {"n1.crt": NOW_MS + 14 * DAY_MS}}, None),
    ],
)
def test_local_rules_fire_at_their_thresholds(
    change: dict[str, object], key: tuple[str, str] | None
) -> None:
    assert list_problems(replace(CALM, **change)) == ({key} if key else set())  # type: ignore[arg-type]


def test_clock_alerts_name_node_offset_and_consequences() -> None:
    year_s = 365 * 86_400.0
    facts = replace(CALM, state_ahead_s=year_s, clocks={"n2": year_s, "n3": -7200.0})
    n2, n3, ahead = evaluate_rules(facts)
    assert n2.text == "the clock of n2 is 365 days ahead of the others"
    assert n3.text == "the clock of n3 is 2 hours behind the others"
    assert "365 days ahead of the clocks: tokens expire early" in ahead.text
    assert "docs/how-to/runbooks.md" in ahead.action


def test_alert_has_cause_start_time_and_quoted_commands() -> None:
    failed = replace(run(2 * HOUR_MS, RunState.FAILED), ended_ms=NOW_MS - HOUR_MS)
    backups = BackupFacts(max_age_ms=MAX_AGE_MS, runs=(failed,), archives=(archive(HOUR_MS, a=OK),))
    silent = {"n 3": 10_800.0}
    failure, away = evaluate_rules(replace(CALM, backups=backups, silent=silent))
    assert (failure.cause, failure.since_ms) == ("no space", NOW_MS - HOUR_MS)
    assert failure.text == f"{failure.what}: no space" and failure.what.endswith("on n2 failed")
    assert (away.what, away.cause) == ("n 3 has not responded for 3 hours", "")
    assert away.since_ms == NOW_MS - 3 * HOUR_MS
    assert away.commands == ("systemctl start heroctl-server", "heroctl cluster remove 'n 3'")
    assert away.action == f"{away.advice}: {'; or: '.join(away.commands)}"


@pytest.mark.parametrize(
    ("voter_count", "other_silent", "tolerance"),
    [
        (7, {}, "the cluster can survive 2 more failures"),
        (5, {}, "the cluster can survive 1 more failure"),
        (5, {"n3": 1.0}, "the cluster can survive no further failure"),
        (4, {}, "the cluster can survive no further failure"),
        (3, {}, "the cluster can survive no further failure"),
        (3, {"n3": 1.0}, "too few voters respond for a quorum"),
    ],
)
def test_missing_member_says_how_many_more_may_fail(
    voter_count: int, other_silent: dict[str, float], tolerance: str
) -> None:
    facts = replace(CALM, voter_count=voter_count, silent={"n2": 300.0, **other_silent})
    (alert,) = evaluate_rules(facts)
    assert alert.text == f"n2 has not responded for 5 minutes: {tolerance}"
    assert ("cluster remove" in alert.action) == ("quorum" not in tolerance)


def test_pasted_advice_does_not_declare_the_other_disks_destroyed() -> None:
    [rule] = [rule for rule in RULES if rule.name == "backup_blocked"]
    alert = rule.build_alert("", AlertProblem("unconfirmed"), has_unit=True)
    assert "; or: heroctl cluster resume" in alert.action


def test_command_avoids_systemctl_without_a_unit() -> None:
    (away,) = evaluate_rules(replace(CALM, silent={"n3": 10_800.0}, has_unit=False))
    assert away.commands == ("heroctl server --config FILE", "heroctl cluster remove n3")


def test_owner_of_an_embedded_node_is_not_told_to_start_a_server() -> None:
    (away,) = evaluate_rules(replace(CALM, silent={"n3": 10_800.0}, is_from_arguments=True))
    assert away.commands == ("heroctl cluster remove n3",)


def test_overdue_alert_gives_the_upload_error_as_cause() -> None:
    old = archive(MAX_AGE_MS + DAY_MS, near=CopyState.OK)
    backups = BackupFacts(
        max_age_ms=MAX_AGE_MS,
        destinations=("near",),
        archives=(archive(HOUR_MS, near=CopyState.PENDING), old),
    )
    alert = next(
        a for a in evaluate_rules(replace(CALM, backups=backups)) if a.name == "backup_overdue"
    )
    assert (alert.cause, alert.since_ms) == ("near: denied", NOW_MS - DAY_MS)


def test_reference_lists_every_rule() -> None:
    page = (ROOT / "docs/reference/alerts-and-metrics.md").read_text("utf-8")
    rows = re.findall(r"^\| `(\w+)` \| (critical|warning) \|", page, re.MULTILINE)
    assert rows == [(rule.name, str(rule.severity)) for rule in RULES]
    assert all(rule.advice for rule in RULES) and len(dict(rows)) == len(rows)


def test_time_ahead_suggests_checking_the_clocks_before_a_restore() -> None:
    """A single server whose clock was set back raises this alert too."""
    (alert,) = evaluate_rules(replace(CALM, state_ahead_s=3600))
    assert alert.advice.startswith("correct the clocks if they are behind")


@pytest.mark.parametrize(
    ("location", "age_ms", "is_firing"),
    [("far", HOUR_MS - 1, True), ("far", HOUR_MS, False), ("local@n1", 0, False)],
)
def test_repaired_loss_at_a_destination_alerts_for_an_hour(
    location: str, age_ms: int, is_firing: bool
) -> None:
    loss = DamageFinding("snapshot", "a", 1, 0, 1, NOW_MS - age_ms, "listing", is_missing=True)
    backups = BackupFacts(max_age_ms=NOW_MS, destinations=("far",), repaired={location: loss})
    assert (("copy_failed", location) in list_problems(replace(CALM, backups=backups))) is is_firing


def test_abandoned_upload_alerts_immediately_unless_backups_are_off() -> None:
    archives = (archive(0, far=CopyState.FAILED),)
    backups = BackupFacts(max_age_ms=NOW_MS, destinations=("far",), archives=archives)
    assert ("copy_failed", "far") in list_problems(replace(CALM, backups=backups))
    off = replace(backups, are_off=True)
    assert ("copy_failed", "far") not in list_problems(replace(CALM, backups=off))
