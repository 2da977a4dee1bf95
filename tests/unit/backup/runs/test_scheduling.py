"""Tests for choosing the next run and upload."""

from __future__ import annotations

from dataclasses import replace

from heroctl_core.backup.naming.names import build_archive_name
from heroctl_core.backup.runs.scheduling import (
    choose_next_run,
    find_pending_uploads,
    latest_due_time_ms,
    plan_run_after_restore,
    retry_after_ms,
)
from heroctl_core.base.schedule import Schedule, jitter_ms
from heroctl_core.services.backup_records.backup_records import (
    Archive,
    Copy,
    CopyState,
    Run,
    RunState,
)

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS
T = 10 * DAY_MS + 3 * HOUR_MS  # This is a scheduled time.
DONE = Run(T, T, "n1", "m1", state=RunState.DONE, ended_ms=T + 5)
FAILED = replace(DONE, state=RunState.FAILED, error="disk full")
LOST = replace(DONE, state=RunState.ABANDONED)
ASKED = Run(T + 7, T + 7, "n2", "m2", by_hand=True, state=RunState.REQUESTED)


def next_attempt(runs: list[Run], due_ms: int | None, now_ms: int) -> tuple[int, int] | None:
    run = choose_next_run(runs, due_ms, now_ms)
    return None if run is None else (run.scheduled_ms, run.attempt)


def test_due_time_gets_one_run_even_after_missed_times() -> None:
    assert next_attempt([], T, T) == (T, 1)
    assert next_attempt([DONE], T, T + HOUR_MS) is None
    assert next_attempt([DONE], T + DAY_MS, T + DAY_MS) == (T + DAY_MS, 1)
    assert next_attempt([DONE], T + 9 * DAY_MS, T + 9 * DAY_MS + 77) == (T + 9 * DAY_MS, 1)


def test_clock_set_back_repeats_no_run() -> None:
    assert next_attempt([DONE], T - DAY_MS, T - HOUR_MS) is None


def test_failed_run_is_retried_with_backoff() -> None:
    assert next_attempt([FAILED], T, T + 5 + 59_999) is None
    assert next_attempt([FAILED], T, T + 5 + 60_000) == (T, 2)
    tenth = replace(FAILED, attempt=10)
    assert next_attempt([FAILED, tenth], T, T + 5 + HOUR_MS - 1) is None
    assert next_attempt([tenth, FAILED], T, T + 5 + HOUR_MS) == (T, 11)
    assert next_attempt([FAILED], T + DAY_MS, T + DAY_MS) == (T + DAY_MS, 1)
    waits = [retry_after_ms(failures) // 60_000 for failures in (1, 2, 3, 7, 1000)]
    assert waits == [1, 2, 4, 60, 60]


def test_abandoned_run_is_retried_immediately_only_once() -> None:
    """The backup itself may be what crashes the leaders."""
    assert next_attempt([LOST], T, T + 6) == (T, 2)
    assert next_attempt([LOST, replace(LOST, attempt=2)], T, T + 6) is None
    assert next_attempt([LOST, replace(LOST, attempt=2)], T, T + 5 + 60_000) == (T, 3)


def test_manual_run_goes_first_and_is_not_retried_on_failure() -> None:
    assert choose_next_run([DONE, ASKED], T + DAY_MS, T + DAY_MS) == ASKED
    assert choose_next_run([ASKED], T, T) == ASKED
    assert next_attempt([DONE, replace(ASKED, state=RunState.ABANDONED)], T, T) == (T + 7, 2)
    assert next_attempt([DONE, replace(ASKED, state=RunState.ABANDONED, attempt=3)], T, T) is None
    assert next_attempt([DONE, replace(ASKED, state=RunState.FAILED)], T, T + HOUR_MS) is None
    assert next_attempt([replace(ASKED, state=RunState.DONE)], T, T + 9) == (T, 1)


def test_jitter_delays_a_run_and_skips_none() -> None:
    schedule = Schedule("0 3 * * *")
    late_ms = jitter_ms("c1", T, 1800)
    assert late_ms > 0
    assert latest_due_time_ms(schedule, "c1", 1800, T + late_ms) == T
    assert latest_due_time_ms(schedule, "c1", 1800, T + late_ms - 1) == T - DAY_MS
    assert latest_due_time_ms(schedule, "c1", 0, T) == T


def archive(number: int, **copies: CopyState) -> Archive:
    found = {name: Copy(state, number) for name, state in copies.items()}
    found["local@n1"] = Copy(CopyState.OK, number)
    return Archive(f"a{number}", "c1", 1, number, number, 1, "ab", copies=found)


def test_node_uploads_its_own_archives_newest_first() -> None:
    archives = [
        archive(1, s3=CopyState.PENDING),
        archive(2, s3=CopyState.OK),
        archive(3, s3=CopyState.UNVERIFIED),
        archive(4, s3=CopyState.FAILED),
        archive(5, far=CopyState.PENDING),
    ]
    assert [found.name for found in find_pending_uploads(archives, "n1", "s3")] == ["a3", "a1"]
    assert find_pending_uploads(archives, "n2", "s3") == []


def test_run_follows_a_restore_and_backs_off_only_after_its_own_failures() -> None:
    done = replace(DONE, archive=build_archive_name("prod", "c" * 12, 1, 40, T, "ab" * 32))
    assert plan_run_after_restore([], 0, T) is None
    assert plan_run_after_restore([done], 40, T) is None
    run = plan_run_after_restore([FAILED, done], 41, T)
    assert run is not None
    assert plan_run_after_restore([replace(done, by=run.by)], 41, T) == run
    runs = [replace(run, state=RunState.FAILED), done]
    assert plan_run_after_restore(runs, 41, T + retry_after_ms(1) - 1) is None
    assert plan_run_after_restore(runs, 41, T + retry_after_ms(1)) is not None
