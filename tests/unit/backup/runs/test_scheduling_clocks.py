"""Tests that the backup schedule follows real time despite clock jumps."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.backup.runs.planned import Planned
from heroctl_core.backup.runs.scheduler import RunPlanner
from heroctl_core.backup.runs.scheduling import choose_next_run
from heroctl_core.base.schedule import Schedule
from heroctl_core.config.model import Backup
from heroctl_core.services.backup_records.backup_records import Run, RunState
from tests.harness.backups.backed_up import DAY_MS, BackedUp

MINUTE_MS = 60_000
HOUR_MS = 60 * MINUTE_MS
YEAR_MS = 365 * DAY_MS
T = 1_700_000_040_000  # a full minute


def done(scheduled_ms: int, attempt: int = 1) -> Run:
    run = Run(scheduled_ms, scheduled_ms, "n1", "m1", state=RunState.DONE, attempt=attempt)
    return replace(run, ended_ms=scheduled_ms + 5)


class Minutes:
    """A node with a backup every minute, polled every second."""

    def __init__(self, folder: Path) -> None:
        self.node = BackedUp(folder, "* * * * *")
        self.node.clock.set_time_ms(T)

    def set_clock(self, by_ms: int) -> None:
        self.node.clock.set_time_ms(self.node.clock.time_ms() + by_ms)

    def change_leader(self) -> None:
        """Simulate a leader change or restart, which keeps only the records."""
        node = self.node
        node.node.replicator.simulate_new_leader()
        schedule = Schedule("* * * * *")
        node.planner = RunPlanner(
            node.node.replicator, node.backups, node.runner, schedule, jitter_s=0
        )

    def run(self, minutes: int) -> list[int]:
        """Run for `minutes` and return the scheduled times that got a backup."""
        begun = []
        for _ in range(minutes * 60):
            if (run := self.node.planner.run_due()) is not None:
                begun.append(run.scheduled_ms)
            self.node.clock.advance(1)
        return begun


@pytest.fixture
def minutes(tmp_path: Path) -> Minutes:
    return Minutes(tmp_path)


def each_minute(first_ms: int, count: int) -> list[int]:
    return [first_ms + number * MINUTE_MS for number in range(count)]


def test_every_minute_has_one_backup_across_year_long_jumps(minutes: Minutes) -> None:
    minutes.set_clock(YEAR_MS)
    assert minutes.run(3) == each_minute(T + YEAR_MS, 3)
    minutes.change_leader()
    assert minutes.run(3) == each_minute(T + YEAR_MS + 3 * MINUTE_MS, 3)
    minutes.set_clock(-YEAR_MS)
    assert minutes.node.node.replicator.time_ms() > T + YEAR_MS
    assert minutes.run(3) == each_minute(T + 6 * MINUTE_MS, 3)
    minutes.change_leader()
    assert minutes.run(3) == each_minute(T + 9 * MINUTE_MS, 3)
    assert minutes.node.backups.runs()[0].scheduled_ms == T + 11 * MINUTE_MS


def test_small_step_back_repeats_no_backup(minutes: Minutes) -> None:
    assert len(minutes.run(6)) == 6
    minutes.set_clock(-4 * MINUTE_MS)
    minutes.change_leader()
    assert minutes.run(6) == each_minute(T + 6 * MINUTE_MS, 2)


def test_large_step_back_does_not_suspend_backups(minutes: Minutes) -> None:
    """A day without backups would be worse than a duplicate."""
    assert len(minutes.run(3)) == 3
    minutes.set_clock(-DAY_MS)
    assert minutes.run(3) == each_minute(T + 3 * MINUTE_MS - DAY_MS, 3)
    minutes.set_clock(DAY_MS)
    assert minutes.run(3) == each_minute(T + 6 * MINUTE_MS, 3)


def test_time_used_by_a_wrong_clock_gets_another_attempt() -> None:
    ahead = [done(T + YEAR_MS + day * DAY_MS) for day in (1, 0)]
    since = [done(T + YEAR_MS - DAY_MS), done(T)]
    run = choose_next_run([*since, *ahead], T + YEAR_MS, T + YEAR_MS)
    assert run is not None and (run.scheduled_ms, run.attempt) == (T + YEAR_MS, 2)
    begun = done(T + YEAR_MS, attempt=2)
    assert choose_next_run([begun, *since, *ahead], T + YEAR_MS, T + YEAR_MS + 1) is None


def test_backup_is_dated_by_the_majority_clock(node: BackedUp) -> None:
    node.node.replicator.clock_ms = lambda: T  # type: ignore[method-assign]
    run = node.planner.run_due()
    assert run is not None and run.started_ms == T
    assert node.newest.created_ms == T


def test_timetable_uses_real_time_and_includes_jitter(node: BackedUp) -> None:
    node.clock.set_time_ms(T + YEAR_MS)
    node.node.jobs.put("web", {})
    due_ms = T // DAY_MS * DAY_MS + 3 * HOUR_MS
    block = Backup(enabled=True, schedule="0 3 * * *", jitter_s=900)
    planned = Planned(
        node.node.replicator, node.backups, block, node="memory", local=lambda: node.own
    )
    node.clock.set_time_ms(due_ms + 1)
    first_ms, second_ms, *_ = planned.timetable().next_ms
    assert due_ms < first_ms <= due_ms + 900_000
    node.clock.set_time_ms(first_ms)
    assert planned.timetable().next_ms[0] == second_ms
