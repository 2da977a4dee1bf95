"""Each check of the script's soak test passes a healthy script, and fails for its fault."""

from __future__ import annotations

import math
import subprocess
import sys
from collections import Counter
from dataclasses import replace
from datetime import UTC, datetime
from random import Random

import pytest

from tests.harness.soak.script import observations, results
from tests.harness.soak.script.kills import (
    Kill,
    Phase,
    PhaseLength,
    choose_kill,
    choose_killed_runs,
)
from tests.harness.soak.script.process import RunFollower, RunOutcome
from tests.harness.soak.script.results import RestoreRecord, RunRecord, ScriptHistory

DAY_S = 86_400
NOON_S = datetime(2031, 3, 2, 12, tzinfo=UTC).timestamp()
SNAPSHOT = "prod/heroctl-heroctl-20310301T120000Z-g1-r3-f8070ca95603-fb57163a.tar.gz"
RUN = RunRecord("day 1, run 1", killed_in=None, follows_kill=False, snapshot_age_s=0, warnings=())
RESTORE = RestoreRecord("day 1, run 1", expected_count=10, missing_count=0)
LEVEL = [{"snapshots": min(day, 30)} for day in range(1, 61)]
LENGTHS = dict.fromkeys(Phase, PhaseLength(duration_s=2.0, step_count=3))


def follow(source: str, kill: Kill | None, *, is_overdue: bool = False) -> RunOutcome:
    command = [sys.executable, "-u", "-c", source]
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as process:
        return RunFollower(process, kill).wait_for_exit(lambda: is_overdue)


def test_one_run_in_twenty_is_killed_but_never_the_last() -> None:
    for seed in range(200):
        killed = choose_killed_runs(Random(seed), 240)
        assert sorted(index // 20 for index in killed) == list(range(12))
        assert 239 not in killed


def test_kills_cover_the_phases_evenly() -> None:
    counts = Counter[Phase]()
    for seed in range(12):
        counts[choose_kill(Random(seed), counts, LENGTHS).phase] += 1
    assert counts == dict.fromkeys(Phase, 4)


def test_kills_follow_every_step_and_come_at_any_time() -> None:
    kills = [choose_kill(Random(seed), {}, LENGTHS) for seed in range(300)]
    assert {kill.step_count for kill in kills} == {1, 2, 3, math.inf}
    delays_s = [kill.delay_s for kill in kills if kill.step_count == math.inf]
    assert {int(delay_s * 4) for delay_s in delays_s} == set(range(8))


@pytest.mark.process
@pytest.mark.parametrize("kill", [Kill(Phase.WRITE, step_count=2), Kill(Phase.WRITE, delay_s=0.01)])
def test_run_is_killed_in_the_chosen_phase(kill: Kill) -> None:
    outcome = follow("print('open\\nstep\\nstep\\nwrite\\nstep\\nstep'); input()", kill)
    assert (outcome.killed_in, outcome.failure) == (Phase.WRITE, None)
    assert outcome.lengths[Phase.OPEN].step_count == 2


@pytest.mark.process
def test_run_that_ends_before_its_kill_is_clean() -> None:
    outcome = follow("print('open\\nwrite\\nclose\\nclosed')", Kill(Phase.CLOSE, step_count=1))
    assert (outcome.killed_in, outcome.failure) == (None, None)


@pytest.mark.process
def test_run_that_crashes_or_hangs_needs_an_operator() -> None:
    assert follow("print('open'); raise SystemExit(3)", None).failure == "exits with 3"
    assert "hangs" in str(follow("input()", None, is_overdue=True).failure)


def test_late_upload_does_not_make_a_snapshot_newer() -> None:
    assert observations.measure_snapshot_age_s({SNAPSHOT: NOON_S}, NOON_S) == DAY_S


def test_bucket_with_only_segments_has_no_snapshot() -> None:
    assert observations.measure_snapshot_age_s({"changes/a.piece": NOON_S}, NOON_S) == math.inf


def test_objects_of_an_unknown_kind_are_counted() -> None:
    counts = observations.count_objects([SNAPSHOT, "claims/a.b.claim", "heroctl-probe-1"])
    assert counts == {"snapshots": 1, "claims": 1, "other objects": 1}


def test_snapshot_may_be_one_interval_old_after_a_clean_run() -> None:
    assert results.judge_snapshot_age([replace(RUN, snapshot_age_s=DAY_S)]).is_met
    late = replace(RUN, snapshot_age_s=DAY_S + 1)
    assert results.judge_snapshot_age([RUN, late, RUN]).is_met is False
    assert results.judge_snapshot_age([RUN, replace(late, killed_in=Phase.OPEN)]).is_met


def test_each_kind_of_object_must_level_off() -> None:
    assert results.judge_growth(LEVEL, 30).is_met
    growing = [{**usage, "claims": day // 5} for day, usage in enumerate(LEVEL, 1)]
    assert results.judge_growth(growing, 30).is_met is False


def test_growth_is_unknown_before_two_retention_periods() -> None:
    assert results.judge_growth(LEVEL[:20], 30).is_met is None
    assert results.judge_growth(LEVEL[:59], 30).is_met is None


@pytest.mark.parametrize(
    "failed", [replace(RESTORE, missing_count=1), replace(RESTORE, error="no snapshots")]
)
def test_later_restore_does_not_hide_a_failed_one(failed: RestoreRecord) -> None:
    assert results.judge_restores([RESTORE, RESTORE]).is_met
    assert results.judge_restores([failed, RESTORE]).is_met is False


def test_script_that_needs_an_operator_meets_no_requirement() -> None:
    history = ScriptHistory([RUN], LEVEL, [RESTORE], failure=None)
    assert [row.is_met for row in results.judge_history(history, 30)] == [True] * 4
    rows = results.judge_history(replace(history, failure="it hangs"), 30)
    assert [row.is_met for row in rows] == [None, None, None, False]


def test_warnings_are_counted_by_kind_and_apart_after_a_kill() -> None:
    log = (
        "2031-03-01 12:00:00,200 INFO heroctl.raft: mode NORMAL\n"
        "2031-03-01 12:00:00,200 WARNING heroctl.backup: key 47ae09 is old\n"
        "2031-03-01 12:00:01,200 ERROR heroctl.backup: key c348d7 is old\n"
    )
    runs = [RUN, replace(RUN, follows_kill=True, warnings=observations.list_warnings(log))]
    assert results.format_warnings(runs).splitlines() == [
        "warnings of routine runs: none",
        "warnings of runs after a kill: 2",
        "      2  heroctl.backup: key # is old",
    ]
