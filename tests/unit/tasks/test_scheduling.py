"""Pure scheduling decisions: when a task runs, and how skipped times are recorded."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from heroctl_core.base.codec import pack_canonical, unpack
from heroctl_core.base.schedule import Schedule
from heroctl_core.tasks.records import RUNS_KEPT, LastLoss, TaskRecord
from heroctl_core.tasks.scheduling import (
    MAX_ATTEMPTS,
    MAX_SPARED,
    TaskHolder,
    TaskPlan,
    claim_next_run,
    get_next_due_ms,
    record_run_result,
    record_shutdown,
    request_manual_run,
    resume_schedule,
)
from heroctl_core.values.tasks import TaskRun, TaskRunState

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
DAY_MS = 24 * HOUR_MS
NIGHTLY = TaskPlan(Schedule("0 3 * * *"))
AN_HOUR_LATE = replace(NIGHTLY, late_s=3600)
AGAIN = replace(NIGHTLY, is_repeated=True)
HOLDER = TaskHolder("n1:7", 5)
OTHER = TaskHolder("n2:9", 6)


def ms(text: str) -> int:
    """Convert a time in December 2026, such as `23 03:00`, to epoch milliseconds."""
    day, clock = text.split()
    return int(datetime.fromisoformat(f"2026-12-{day}T{clock}+00:00").timestamp() * 1000)


def format_day_time(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%d %H:%M")


def claim_at(
    task: TaskRecord | None, at: str, plan: TaskPlan = NIGHTLY, holder: TaskHolder = HOLDER
) -> TaskRecord:
    return claim_next_run(task, plan, holder, ms(at), 1)


def list_runs(task: TaskRecord) -> list[tuple[str, str]]:
    """Return the due time and state of each run, newest first."""
    return [(format_day_time(run.due_ms), run.state.value) for run in task.runs]


def finish_run(task: TaskRecord, state: TaskRunState = TaskRunState.DONE) -> TaskRecord:
    """Record the end of the running run."""
    [run] = [run for run in task.runs if run.state is TaskRunState.RUNNING]
    return record_run_result(task, replace(run, state=state, ended_ms=run.noted_ms + 1))


@pytest.fixture
def ran() -> TaskRecord:
    """Return a task that was registered on the 22nd and ran on the 23rd."""
    task = finish_run(claim_at(claim_at(None, "22 12:00"), "23 03:00"))
    assert list_runs(task) == [("23 03:00", "done")]
    return task


def test_each_due_time_runs_once(ran: TaskRecord) -> None:
    """Times before the schedule was registered never run."""
    assert claim_at(None, "22 12:00").runs == ()
    for at in ("23 03:01", "23 12:00", "24 02:59"):
        assert claim_at(ran, at) == ran
    assert list_runs(claim_at(ran, "24 03:00")) == [("24 03:00", "running"), *list_runs(ran)]
    assert get_next_due_ms(ran) == ms("24 03:00")


def test_record_keeps_the_end_of_the_last_successful_run(ran: TaskRecord) -> None:
    task = finish_run(claim_at(ran, "24 03:00"), TaskRunState.FAILED)
    assert task.done_ms == ran.runs[0].ended_ms


def test_several_missed_times_are_coalesced_into_one_run(ran: TaskRecord) -> None:
    task = claim_at(ran, "28 09:00")
    assert list_runs(task) == [("28 03:00", "running"), *list_runs(ran)]
    assert format_day_time(task.runs[0].first_ms) == "24 03:00"
    assert claim_at(finish_run(task), "28 09:01") == finish_run(task)


@pytest.mark.parametrize(
    ("late_s", "at", "state"),
    [
        (0, "24 03:01", "running"),  # A takeover may take this long.
        (0, "24 03:02", "missed"),
        (3600, "24 04:00", "running"),
        (3600, "24 04:01", "missed"),
        (None, "24 23:00", "running"),
    ],
)
def test_late_run_starts_only_within_the_allowed_delay(
    ran: TaskRecord, late_s: int | None, at: str, state: str
) -> None:
    plan = replace(NIGHTLY, late_s=late_s)
    task = claim_at(ran, at, plan)
    assert list_runs(task) == [("24 03:00", state), *list_runs(ran)]
    if state == "missed":
        assert claim_at(task, "24 23:00", plan) == task


def test_run_that_outlasts_its_interval_delays_the_next() -> None:
    every = TaskPlan(Schedule("*/10 * * * *"))
    task = claim_at(claim_at(None, "23 02:55", every), "23 03:00", every)
    task = claim_at(finish_run(task), "23 03:35", every)
    assert list_runs(task) == [("23 03:30", "running"), ("23 03:00", "done")]
    assert format_day_time(task.runs[0].first_ms) == "23 03:10"


def test_run_of_a_lost_process_is_not_repeated_by_default() -> None:
    task = claim_at(claim_at(None, "22 12:00"), "23 03:00")
    task = claim_at(task, "23 03:01", holder=OTHER)
    assert list_runs(task) == [("23 03:00", "lost")]
    assert "n1:7 exited" in str(task.runs[0].error)
    assert claim_at(task, "23 03:02", holder=OTHER) == task


def test_lost_run_is_repeated_up_to_the_attempt_limit() -> None:
    """The attempts are limited, because the run itself may be what kills the process."""
    task = claim_at(claim_at(None, "22 12:00", AGAIN), "23 03:00", AGAIN)
    for attempt in range(2, MAX_ATTEMPTS + 1):
        task = claim_at(task, "27 09:00", replace(AGAIN, late_s=0), TaskHolder("n2:9", attempt))
        assert list_runs(task)[0] == ("23 03:00", "running")
        assert task.runs[0].attempt == attempt
    task = claim_at(task, "27 09:00", AGAIN, OTHER)
    assert list_runs(task)[:2] == [("27 03:00", "running"), ("23 03:00", "lost")]


def test_lost_run_is_not_repeated_while_the_task_is_paused(ran: TaskRecord) -> None:
    paused = replace(claim_at(ran, "24 03:00", AGAIN), paused_by="ann")
    task = claim_at(paused, "24 03:01", AGAIN, OTHER)
    assert list_runs(task) == [("24 03:00", "lost"), *list_runs(ran)]


def test_manual_run_starts_while_paused_and_keeps_the_schedule(ran: TaskRecord) -> None:
    requested = request_manual_run(replace(ran, paused_by="ann"), "ann", ms("24 02:00"))
    assert list_runs(requested) == [("24 02:00", "requested"), *list_runs(ran)]
    task = claim_at(requested, "24 02:01")
    assert list_runs(task) == [("24 02:00", "running"), *list_runs(ran)]
    assert task.runs[0].by == "ann"
    task = claim_at(replace(finish_run(task), paused_by=None), "24 03:00")
    assert list_runs(task)[0] == ("24 03:00", "running")


def test_repeated_manual_request_adds_no_run(ran: TaskRecord) -> None:
    task = request_manual_run(ran, "ann", ms("24 02:00"), b"first")
    task = request_manual_run(task, "bob", ms("24 02:00") + 1, b"second")
    task = TaskRecord.from_bytes(finish_run(claim_at(task, "24 02:01")).to_bytes())
    for request_id in (b"first", b"second"):
        assert request_manual_run(task, "ann", ms("24 02:02"), request_id) == task
        assert task.find_requested_run(request_id) == task.runs[0]
    assert request_manual_run(task, "ann", ms("24 02:02"), b"third").requested is not None


def test_request_id_finds_its_own_run_among_later_ones(ran: TaskRecord) -> None:
    task = request_manual_run(ran, "ann", ms("24 03:00"), b"first")
    task = finish_run(claim_at(task, "24 03:00"))
    own = task.runs[0]
    task = claim_at(task, "24 03:01")  # This scheduled run has the same due time.
    task = request_manual_run(task, "ann", ms("24 03:02"), b"second")
    assert task.find_requested_run(b"first") == own


def test_resumed_task_skips_the_times_of_its_pause(ran: TaskRecord) -> None:
    paused = replace(ran, paused_by="ann")
    assert claim_at(paused, "24 03:00") == paused
    task = resume_schedule(paused, ms("25 12:00"))
    assert claim_at(task, "25 12:01") == task
    assert list_runs(claim_at(task, "26 03:00"))[0] == ("26 03:00", "running")


def test_new_schedule_applies_from_now(ran: TaskRecord) -> None:
    """Times that the old schedule missed are recorded."""
    later = TaskPlan(Schedule("0 5 * * *", "UTC"))
    assert claim_at(ran, "23 06:00", later).runs == ran.runs
    task = claim_at(ran, "24 06:00", later)
    assert list_runs(task) == [("24 03:00", "missed"), *list_runs(ran)]
    assert '"0 5 * * *" (UTC)' in str(task.runs[0].error)
    assert get_next_due_ms(task) == ms("25 05:00")


def test_times_missed_before_a_restore_are_marked_unknown(ran: TaskRecord) -> None:
    """The lost cluster may have run them. An operator can check and start a manual run."""
    running = claim_at(ran, "24 03:00")
    for task, old in ((ran, []), (running, ["24 03:00"])):
        task = claim_next_run(task, AGAIN, OTHER, ms("26 12:00"), 2)
        assert list_runs(task)[: 1 + len(old)] == [(at, "unknown") for at in ("26 03:00", *old)]
        assert claim_next_run(task, AGAIN, OTHER, ms("26 13:00"), 2) == task
        task = claim_next_run(task, AGAIN, OTHER, ms("27 03:00"), 2)
        assert list_runs(task)[0] == ("27 03:00", "running")


@pytest.mark.parametrize("epoch", [2, 4])
def test_only_times_before_an_automatic_restore_are_unknown(ran: TaskRecord, epoch: int) -> None:
    loss = LastLoss(2, ms("25 02:59"))
    task = claim_next_run(ran, AGAIN, OTHER, ms("25 03:01"), epoch, loss)
    assert list_runs(task)[:2] == [("25 03:00", "running"), ("24 03:00", "unknown")]


def test_manual_run_that_was_requested_in_the_lock_pause_starts(ran: TaskRecord) -> None:
    task = request_manual_run(ran, "operator", ms("23 12:01"))
    task = claim_next_run(task, AGAIN, OTHER, ms("23 12:02"), 2, LastLoss(2, ms("23 12:00")))
    assert list_runs(task)[0] == ("23 12:01", "running")


def test_manual_run_that_the_lost_cluster_may_have_started_is_unknown(ran: TaskRecord) -> None:
    task = request_manual_run(ran, "operator", ms("23 11:59"))
    task = claim_next_run(task, AGAIN, OTHER, ms("23 12:02"), 2, LastLoss(2, ms("23 12:00")))
    assert list_runs(task) == [("23 11:59", "unknown"), *list_runs(ran)]


def test_no_time_is_unknown_in_a_chain_of_lossless_restores(ran: TaskRecord) -> None:
    task = claim_next_run(ran, AGAIN, OTHER, ms("24 03:01"), 4, LastLoss(1, ms("24 03:01")))
    assert list_runs(task) == [("24 03:00", "running"), *list_runs(ran)]


def test_result_of_a_run_that_a_restore_dropped_is_recorded(ran: TaskRecord) -> None:
    run = TaskRun(ms("24 03:00"), ms("24 03:00"), ms("24 03:00"), TaskRunState.DONE, fence=5)
    assert list_runs(record_run_result(ran, run)) == [("24 03:00", "done"), *list_runs(ran)]


def test_time_that_ran_early_on_a_wrong_clock_runs_again(ran: TaskRecord) -> None:
    wrong = finish_run(claim_at(ran, "24 12:00"))
    assert list_runs(wrong) == [("24 03:00", "done"), ("23 03:00", "done")]
    task = claim_at(wrong, "23 13:00")
    assert task.runs[0].by == "a clock that was ahead"
    assert claim_at(task, "24 02:59") == task
    assert list_runs(claim_at(task, "24 03:00"))[0] == ("24 03:00", "running")


def test_time_marked_missed_by_a_wrong_clock_still_runs() -> None:
    """At 02:30 the clock was a day ahead, so 03:00 seemed long past."""
    task = claim_at(None, "22 12:00", AN_HOUR_LATE)
    task = claim_at(task, "24 02:30", AN_HOUR_LATE)
    assert list_runs(task) == [("23 03:00", "missed")]
    task = claim_at(task, "23 03:30", AN_HOUR_LATE)
    assert list_runs(task) == [("23 03:00", "running")]


def test_run_started_late_by_a_wrong_clock_is_not_repeated() -> None:
    task = finish_run(claim_at(claim_at(None, "22 12:00"), "24 02:30"))
    assert list_runs(task) == [("23 03:00", "done")]
    assert list_runs(claim_at(task, "23 03:30")) == list_runs(task)


def test_manual_run_that_was_requested_on_a_wrong_clock_still_starts(ran: TaskRecord) -> None:
    task = claim_at(request_manual_run(ran, "ann", ms("28 12:00")), "23 13:00")
    assert list_runs(task) == [("28 12:00", "running"), *list_runs(ran)]
    assert get_next_due_ms(task) == ms("24 03:00")


def test_manual_run_on_a_wrong_clock_does_not_postpone_the_schedule(ran: TaskRecord) -> None:
    task = request_manual_run(ran, "ann", ms("28 12:00"))
    task = finish_run(claim_at(task, "28 12:00"))
    assert get_next_due_ms(claim_at(task, "23 13:00")) == ms("24 03:00")


def test_clock_correction_does_not_revive_a_time_from_before_a_restore(ran: TaskRecord) -> None:
    restored = claim_at(replace(ran, epoch=0), "24 12:00")
    wrong = finish_run(claim_at(restored, "28 12:00"))
    task = claim_at(wrong, "24 13:00")
    assert list_runs(task) == [("28 03:00", "done"), ("24 03:00", "unknown"), *list_runs(ran)]


def test_small_clock_skew_does_not_repeat_a_run(ran: TaskRecord) -> None:
    """Member clocks differ by seconds, and the next holder may use another majority's time."""
    assert claim_at(ran, "23 02:59") == ran
    assert claim_at(claim_at(ran, "23 02:59"), "23 03:00") == ran


def test_claim_with_a_lost_response_stays_with_its_holder(ran: TaskRecord) -> None:
    task = claim_at(ran, "24 03:00")
    assert claim_at(task, "24 03:01") == task
    assert task.find_active_run(HOLDER.fence) == task.runs[0]
    assert task.find_active_run(OTHER.fence) is None


def test_record_limits_its_runs_and_ignores_unknown_fields(ran: TaskRecord) -> None:
    task = ran
    for day in range(24, 31):
        for _ in "ab":
            task = finish_run(
                claim_at(request_manual_run(task, "ann", ms(f"{day} 12:00")), f"{day} 12:00")
            )
    assert len(task.runs) == RUNS_KEPT
    stored = unpack(task.to_bytes())
    newer = {**stored, "new": 1, "runs": [{**run, "new": 2} for run in stored["runs"]]}
    assert TaskRecord.from_bytes(pack_canonical(newer)) == task


def hand_over(task: TaskRecord, *, is_clean: bool, plan: TaskPlan = AGAIN) -> TaskRecord:
    """End the process of the running attempt, and let another one claim."""
    run = next(run for run in task.runs if run.state is TaskRunState.RUNNING)
    if is_clean:
        task = record_shutdown(task, run.fence)
    stored = TaskRecord.from_bytes(task.to_bytes())
    return claim_next_run(stored, plan, TaskHolder("next", run.fence + 1), run.noted_ms, 1)


@pytest.mark.parametrize(
    "are_clean",
    [[True, False, True, True, False, True, False], [True] * (MAX_SPARED + MAX_ATTEMPTS)],
    ids=["three crashes", "endless restarts"],
)
def test_shutdowns_do_not_count_as_attempts(ran: TaskRecord, are_clean: list[bool]) -> None:
    task = claim_at(ran, "24 03:00", AGAIN)
    for is_clean in are_clean:
        task = hand_over(task, is_clean=is_clean)
    assert (task.runs[0].state, task.runs[0].attempt) == ("lost", len(are_clean))

    task = claim_at(task, "25 03:00", AGAIN, TaskHolder("next day", 100))
    for _ in range(MAX_ATTEMPTS):
        task = hand_over(task, is_clean=False)
    assert (task.runs[0].state, task.runs[0].attempt) == ("lost", MAX_ATTEMPTS)


def test_shutdown_uses_no_retry_unless_the_attempt_fails(ran: TaskRecord) -> None:
    plan = replace(AGAIN, retries=1)
    task = hand_over(claim_at(ran, "24 03:00", plan), is_clean=True, plan=plan)
    assert (task.runs[0].attempt, task.runs[0].backoff_s) == (2, plan.backoff_s)
    task = finish_run(record_shutdown(task, task.runs[0].fence), TaskRunState.FAILED)
    task = claim_at(task, "24 03:05", plan, TaskHolder("next", 100))
    assert (task.runs[0].attempt, task.runs[0].backoff_s) == (3, None)


def test_late_announcement_of_a_former_holder_changes_nothing(ran: TaskRecord) -> None:
    task = hand_over(claim_at(ran, "24 03:00", AGAIN), is_clean=False)
    assert record_shutdown(task, HOLDER.fence) == task


def test_manual_run_keeps_waiting_behind_many_attempts(ran: TaskRecord) -> None:
    task = request_manual_run(claim_at(ran, "24 03:00", AGAIN), "operator", ms("24 03:00") + 1)
    for _ in range(RUNS_KEPT):
        task = hand_over(task, is_clean=True)
    assert len(task.runs) == RUNS_KEPT
    assert claim_at(finish_run(task), "24 03:05", AGAIN).runs[0].by == "operator"


def test_manual_run_that_waits_behind_an_attempt_displaces_no_other(ran: TaskRecord) -> None:
    task = request_manual_run(claim_at(ran, "24 03:00", AGAIN), "operator", ms("24 03:00") + 1)
    task = hand_over(task, is_clean=True)
    assert [run.state for run in task.runs] == ["running", "requested", "lost", "done"]


def test_time_marked_missed_shortly_before_a_clock_correction_still_runs() -> None:
    """The clock was two hours ahead, but by 02:30 the entry of 03:10 looks like mere skew."""
    plan = replace(NIGHTLY, late_s=60)
    task = claim_at(claim_at(None, "22 12:00", plan), "23 03:10", plan)
    assert list_runs(task) == [("23 03:00", "missed")]
    task = request_manual_run(task, "ann", ms("23 04:20"))
    task = finish_run(claim_at(task, "23 04:20", plan))
    task = claim_at(task, "23 02:30", plan)
    assert list_runs(claim_at(task, "23 03:00", plan))[0] == ("23 03:00", "running")
