"""Scheduled tasks under random kills and pauses: no due time runs twice or goes unrecorded."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from dataclasses import dataclass, field, replace
from itertools import takewhile
from random import Random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heroctl_core.base.schedule import Schedule
from heroctl_core.tasks.records import TaskRecord
from heroctl_core.tasks.scheduling import (
    MAX_ATTEMPTS,
    TaskHolder,
    TaskPlan,
    claim_next_run,
    record_run_result,
)
from heroctl_core.values.tasks import TaskRun, TaskRunState
from tests.harness.example_counts import scale_examples

HOUR_MS = 3_600_000
START_MS = 1_792_879_200_000  # 25 October 2026, 00:00 in Berlin. Clocks go back three hours later.
TTL_MS = 15_000


@dataclass
class Process:
    """A candidate for running the task. After a pause, it continues with stale knowledge."""

    number: int
    fence: int = 0
    known: TaskRecord | None = None  # The record as last read.
    run: TaskRun | None = None  # In progress until `busy_ms`.
    busy_ms: int = 0
    asleep_ms: int = 0


@dataclass
class World:
    """Five processes, one lock, and a task record that is updated by compare-and-swap."""

    plan: TaskPlan
    random: Random
    now_ms: int = START_MS
    record: TaskRecord | None = None
    holder: Process | None = None
    free_ms: int = 0
    fences: int = 0
    processes: list[Process] = field(default_factory=lambda: [Process(n) for n in range(5)])
    begun: Counter[tuple[int, int]] = field(default_factory=Counter)  # due time and attempt
    # The first and last due time of each recorded run.
    told: set[tuple[int, int]] = field(default_factory=set)
    killed: int = 0

    def write(self, process: Process, new: TaskRecord) -> bool:
        """Replace the record if the process knows its current version."""
        if self.record is not process.known:
            return False
        self.record = process.known = new
        self.told.update((run.first_ms, run.due_ms) for run in new.runs)
        return True

    def step(self) -> None:
        """Advance a few seconds, in which the holder may fail."""
        self.now_ms += self.random.randrange(1000, 20_000)
        if self.holder is None and self.now_ms >= self.free_ms:
            self.fences += 1
            self.holder = self.random.choice(self.processes)
            self.holder.fence = self.fences
        for process in self.processes:
            if process.fence and process.asleep_ms <= self.now_ms:
                self.work(process)
        if self.holder is not None and self.random.random() < 0.05:
            self.lose(self.holder)

    def lose(self, process: Process) -> None:
        """Kill the holder, or pause it so that it later still believes it holds the lock."""
        self.holder = None
        self.free_ms = self.now_ms + TTL_MS
        self.killed += 1
        if self.random.random() < 0.5:
            self.processes[process.number] = Process(process.number)
        else:
            process.asleep_ms = self.now_ms + self.random.randrange(600_000)

    def work(self, process: Process) -> None:
        """Run one step of a process, with its stale record if it was paused."""
        if process.run is not None:
            if self.now_ms >= process.busy_ms:
                self.end(process, process.run)
            return
        if not process.asleep_ms:
            process.known = self.record
        process.asleep_ms = 0
        me = TaskHolder(str(process.number), process.fence)
        new = claim_next_run(process.known, self.plan, me, self.now_ms, 1)
        if new == process.known:
            return
        if self.write(process, new):
            run = next((run for run in new.runs if run.state is TaskRunState.RUNNING), None)
            if run is not None:
                self.begun[run.due_ms, run.attempt] += 1
                length_ms = self.random.choice([1, 1, 30, 600]) * 1000
                process.run = run
                process.busy_ms = self.now_ms + length_ms
        elif self.holder is not process:
            process.fence = 0

    def end(self, process: Process, run: TaskRun) -> None:
        assert self.record is not None
        process.known = self.record
        process.run = None
        self.write(
            process,
            record_run_result(self.record, replace(run, state=TaskRunState.DONE, ended_ms=1)),
        )
        if self.holder is not process:
            process.fence = 0


def simulate_and_check(plan: TaskPlan, seed: int, hours: int) -> World:
    """Simulate `hours` hours, check the invariants, and return the world."""
    world = World(plan, Random(seed))
    end_ms = START_MS + hours * HOUR_MS
    while world.now_ms < end_ms + HOUR_MS:
        world.step()
    assert set(world.begun.values()) == {1}  # each attempt has one process
    attempts = Counter(time for time, _ in world.begun)
    assert max(attempts.values()) <= (MAX_ATTEMPTS if plan.is_repeated else 1)
    # The last due time that each recorded run covers, by its first.
    last = dict(sorted(world.told))
    firsts = [*last]
    for time in takewhile(
        lambda time: time < end_ms,
        plan.schedule.iter_due_including_repeated_hour(START_MS + HOUR_MS),
    ):
        assert time <= last[firsts[bisect_right(firsts, time) - 1]]
    return world


@pytest.mark.slow
def test_thousand_due_times_across_clock_change() -> None:
    world = simulate_and_check(TaskPlan(Schedule("*/5 * * * *", "Europe/Berlin")), 1, hours=85)
    assert world.killed > 500
    assert len(world.begun) > 900


@pytest.mark.slow
@given(
    st.integers(0, 2**32),
    st.sampled_from(["* * * * *", "*/20 * * * *", "30 2,3 * * *"]),
    st.sampled_from([0, 600, None]),
    st.booleans(),
)
@settings(max_examples=scale_examples(20))
def test_invariants_hold_for_any_lateness_and_retry_setting(
    seed: int, line: str, late_s: int | None, is_repeated: bool
) -> None:
    simulate_and_check(
        TaskPlan(Schedule(line, "Europe/Berlin"), late_s, is_repeated), seed, hours=5
    )
