"""When a task runs, and what is said of times without a run, as values."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime

import pytest

from heroctl_core.base.codec import pack_canonical, unpack
from heroctl_core.base.schedule import Schedule
from heroctl_core.tasks.records import RUNS_KEPT, TaskRecord, TaskRun, TaskRunState
from heroctl_core.tasks.scheduling import (
    MAX_ATTEMPTS,
    TaskHolder,
    TaskPlan,
    claim_next_run,
    get_next_due_ms,
    record_run_result,
    request_manual_run,
    resume_schedule,
)

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
DAY_MS = 24 * HOUR_MS
NIGHTLY = TaskPlan(Schedule("0 3 * * *"))
AN_HOUR_LATE = replace(NIGHTLY, late_s=3600)
AGAIN = replace(NIGHTLY, is_repeated=True)
ME, OTHER = TaskHolder("n1:7", 5), TaskHolder("n2:9", 6)


def ms(text: str) -> int:
    """A time of December 2026, as `23 03:00`."""
    day, clock = text.split()
    return int(datetime.fromisoformat(f"2026-12-{day}T{clock}+00:00").timestamp() * 1000)


def shown(time_ms: int) -> str:
    return datetime.fromtimestamp(time_ms / 1000, UTC).strftime("%d %H:%M")


def look(
    task: TaskRecord | None, at: str, plan: TaskPlan = NIGHTLY, holder: TaskHolder = ME
) -> TaskRecord:
    return claim_next_run(task, plan, holder, ms(at), 1)


def told(task: TaskRecord) -> list[tuple[str, str]]:
    """What became of which time, the newest first."""
    return [(shown(run.due_ms), run.state.value) for run in task.runs]


def done(task: TaskRecord, state: TaskRunState = TaskRunState.DONE) -> TaskRecord:
    """The run that is under way is over."""
    [run] = [run for run in task.runs if run.state is TaskRunState.RUNNING]
    return record_run_result(task, replace(run, state=state, ended_ms=run.noted_ms + 1))


@pytest.fixture
def ran() -> TaskRecord:
    """First seen on the 22nd, and done on the 23rd."""
    task = done(look(look(None, "22 12:00"), "23 03:00"))
    assert told(task) == [("23 03:00", "done")]
    return task


def test_a_time_has_one_run(ran: TaskRecord) -> None:
    """Nothing of before the schedule was first seen, and nothing before it is due."""
    assert look(None, "22 12:00").runs == ()
    for at in ("23 03:01", "23 12:00", "24 02:59"):
        assert look(ran, at) == ran
    assert told(look(ran, "24 03:00")) == [("24 03:00", "running"), *told(ran)]
    assert get_next_due_ms(ran) == ms("24 03:00")


def test_several_missed_times_are_one_run(ran: TaskRecord) -> None:
    """The newest, which stands for all of them."""
    task = look(ran, "28 09:00")
    assert told(task) == [("28 03:00", "running"), *told(ran)]
    assert shown(task.runs[0].first_ms) == "24 03:00"
    assert look(done(task), "28 09:01") == done(task)


@pytest.mark.parametrize(
    ("late_s", "at", "state"),
    [
        (0, "24 03:01", "running"),  # in such a time another process takes over
        (0, "24 03:02", "missed"),
        (3600, "24 04:00", "running"),
        (3600, "24 04:01", "missed"),
        (None, "24 23:00", "running"),
    ],
)
def test_a_missed_time_runs_as_late_as_it_may(
    ran: TaskRecord, late_s: int | None, at: str, state: str
) -> None:
    """Or is told as missed, once."""
    plan = replace(NIGHTLY, late_s=late_s)
    task = look(ran, at, plan)
    assert told(task) == [("24 03:00", state), *told(ran)]
    if state == "missed":
        assert look(task, "24 23:00", plan) == task


def test_a_run_that_outlasts_its_interval_delays_the_next() -> None:
    """One run makes up for all that were due meanwhile."""
    every = TaskPlan(Schedule("*/10 * * * *"))
    task = look(look(None, "23 02:55", every), "23 03:00", every)
    task = look(done(task), "23 03:35", every)
    assert told(task) == [("23 03:30", "running"), ("23 03:00", "done")]
    assert shown(task.runs[0].first_ms) == "23 03:10"


def test_the_run_of_a_lost_process_is_left() -> None:
    """At most once: how far it came is for people to find out."""
    task = look(look(None, "22 12:00"), "23 03:00")
    task = look(task, "23 03:01", holder=OTHER)
    assert told(task) == [("23 03:00", "lost")]
    assert "n1:7 exited" in str(task.runs[0].error)
    assert look(task, "23 03:02", holder=OTHER) == task


def test_the_run_of_a_lost_process_begins_again_where_that_is_asked_for() -> None:
    """At least once, however late, but not for ever: the run may be what ends the processes."""
    task = look(look(None, "22 12:00", AGAIN), "23 03:00", AGAIN)
    for attempt in range(2, MAX_ATTEMPTS + 1):
        task = look(task, "27 09:00", replace(AGAIN, late_s=0), TaskHolder("n2:9", attempt))
        assert told(task)[0] == ("23 03:00", "running")
        assert task.runs[0].attempt == attempt
    task = look(task, "27 09:00", AGAIN, OTHER)
    assert told(task)[:2] == [("27 03:00", "running"), ("23 03:00", "lost")]


def test_a_run_by_hand_begins_at_once(ran: TaskRecord) -> None:
    """Also of a paused task; it takes no time of the schedule its run."""
    asked = request_manual_run(replace(ran, paused_by="ann"), "ann", ms("24 02:00"))
    assert told(asked) == [("24 02:00", "requested"), *told(ran)]
    task = look(asked, "24 02:01")
    assert told(task) == [("24 02:00", "running"), *told(ran)]
    assert task.runs[0].by == "ann"
    task = look(replace(done(task), paused_by=None), "24 03:00")
    assert told(task)[0] == ("24 03:00", "running")


def test_a_request_that_comes_again_asks_for_nothing_more(ran: TaskRecord) -> None:
    """Neither the one that asked for the run nor one that came while it waited."""
    task = request_manual_run(ran, "ann", ms("24 02:00"), b"first")
    task = request_manual_run(task, "bob", ms("24 02:00") + 1, b"second")
    task = TaskRecord.from_bytes(done(look(task, "24 02:01")).to_bytes())
    for request_id in (b"first", b"second"):
        assert request_manual_run(task, "ann", ms("24 02:02"), request_id) == task
        assert task.find_requested_run(request_id) == task.runs[0]
    assert request_manual_run(task, "ann", ms("24 02:02"), b"third").requested is not None


def test_a_paused_task_makes_up_for_nothing(ran: TaskRecord) -> None:
    """What was due meanwhile was not wanted."""
    paused = replace(ran, paused_by="ann")
    assert look(paused, "24 03:00") == paused
    task = resume_schedule(paused, ms("25 12:00"))
    assert look(task, "25 12:01") == task
    assert told(look(task, "26 03:00"))[0] == ("26 03:00", "running")


def test_another_schedule_counts_from_now(ran: TaskRecord) -> None:
    """What the old one had missed gets a word."""
    later = TaskPlan(Schedule("0 5 * * *", "UTC"))
    assert look(ran, "23 06:00", later).runs == ran.runs
    task = look(ran, "24 06:00", later)
    assert told(task) == [("24 03:00", "missed"), *told(ran)]
    assert '"0 5 * * *" (UTC)' in str(task.runs[0].error)
    assert get_next_due_ms(task) == ms("25 05:00")


def test_after_a_restore_nothing_is_made_up_for(ran: TaskRecord) -> None:
    """The cluster that was lost may have done it; people can tell, and run it by hand."""
    running = look(ran, "24 03:00")
    for task, old in ((ran, []), (running, ["24 03:00"])):
        task = claim_next_run(task, AGAIN, OTHER, ms("26 12:00"), 2)
        assert told(task)[: 1 + len(old)] == [(at, "unknown") for at in ("26 03:00", *old)]
        assert claim_next_run(task, AGAIN, OTHER, ms("26 13:00"), 2) == task
        task = claim_next_run(task, AGAIN, OTHER, ms("27 03:00"), 2)
        assert told(task)[0] == ("27 03:00", "running")


def test_a_run_that_a_restore_forgot_is_told_at_its_end(ran: TaskRecord) -> None:
    """It went on while the rows were exchanged."""
    run = TaskRun(ms("24 03:00"), ms("24 03:00"), ms("24 03:00"), TaskRunState.DONE, fence=5)
    assert told(record_run_result(ran, run)) == [("24 03:00", "done"), *told(ran)]


def test_a_clock_that_was_a_day_ahead_for_an_hour(ran: TaskRecord) -> None:
    """The time that it saw too early has its run again when it comes, the one before has not."""
    wrong = done(look(ran, "24 12:00"))
    assert told(wrong) == [("24 03:00", "done"), ("23 03:00", "done")]
    task = look(wrong, "23 13:00")
    assert task.runs[0].by == "a clock that was ahead"
    assert look(task, "24 02:59") == task
    assert told(look(task, "24 03:00"))[0] == ("24 03:00", "running")


def test_what_a_wrong_clock_gave_up_has_its_run() -> None:
    """At 02:30 it was a day ahead, so that 03:00 seemed to be long past."""
    task = look(None, "22 12:00", AN_HOUR_LATE)
    task = look(task, "24 02:30", AN_HOUR_LATE)
    assert told(task) == [("23 03:00", "missed")]
    task = look(task, "23 03:30", AN_HOUR_LATE)
    assert told(task) == [("23 03:00", "running")]


def test_what_a_wrong_clock_began_late_does_not_run_again() -> None:
    """It was begun, whatever the time was."""
    task = done(look(look(None, "22 12:00"), "24 02:30"))
    assert told(task) == [("23 03:00", "done")]
    assert told(look(task, "23 03:30")) == told(task)


def test_a_clock_that_is_a_little_behind_brings_no_run_twice(ran: TaskRecord) -> None:
    """Members differ by seconds, and the next holder plans by another majority."""
    assert look(ran, "23 02:59") == ran
    assert look(look(ran, "23 02:59"), "23 03:00") == ran


def test_a_claim_whose_answer_got_lost_is_not_lost(ran: TaskRecord) -> None:
    """Who asks runs nothing: it has not begun yet."""
    task = look(ran, "24 03:00")
    assert look(task, "24 03:01") == task
    assert task.find_active_run(ME.fence) == task.runs[0]
    assert task.find_active_run(OTHER.fence) is None


def test_a_record_forgets_old_runs_and_survives_its_form(ran: TaskRecord) -> None:
    """Also with what a newer release keeps beside it."""
    task = ran
    for day in range(24, 31):
        for _ in "ab":
            task = done(look(request_manual_run(task, "ann", ms(f"{day} 12:00")), f"{day} 12:00"))
    assert len(task.runs) == RUNS_KEPT
    kept = unpack(task.to_bytes())
    newer = {**kept, "new": 1, "runs": [{**run, "new": 2} for run in kept["runs"]]}
    assert TaskRecord.from_bytes(pack_canonical(newer)) == task
