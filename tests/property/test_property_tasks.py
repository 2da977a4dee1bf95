"""Scheduled tasks while their processes are killed, stopped and replaced at random: no due time
begins twice, and none passes without a word."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from dataclasses import dataclass, field, replace
from itertools import takewhile
from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st

from heroctl_core.base.schedule import Schedule
from heroctl_core.tasks.records import TaskRecord, TaskRun, TaskRunState
from heroctl_core.tasks.scheduling import (
    MAX_ATTEMPTS,
    TaskHolder,
    TaskPlan,
    claim_next_run,
    record_run_result,
)

HOUR_MS = 3_600_000
START_MS = 1_792_879_200_000  # 25 October 2026 at 00:00 in Berlin: three hours later clocks go back
TTL_MS = 15_000


@dataclass
class Process:
    """One that wants to run the task. Stopped, it goes on later with what it knew."""

    number: int
    fence: int = 0
    known: TaskRecord | None = None  # the record as it was read last
    run: TaskRun | None = None  # under way until `busy_ms`
    busy_ms: int = 0
    asleep_ms: int = 0


@dataclass
class World:
    """Five processes, one lock, one record that changes only for who knows it as it is."""

    plan: TaskPlan
    random: Random
    now_ms: int = START_MS
    record: TaskRecord | None = None
    holder: Process | None = None
    free_ms: int = 0
    fences: int = 0
    processes: list[Process] = field(default_factory=lambda: [Process(n) for n in range(5)])
    begun: Counter[tuple[int, int]] = field(default_factory=Counter)  # due time and attempt
    told: set[tuple[int, int]] = field(default_factory=set)  # from the first to the last due time
    killed: int = 0

    def write(self, process: Process, new: TaskRecord) -> bool:
        """The conditional write."""
        if self.record is not process.known:
            return False
        self.record = process.known = new
        self.told.update((run.first_ms, run.due_ms) for run in new.runs)
        return True

    def step(self) -> None:
        """Some seconds go by, in which anything may happen to a process."""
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
        """The holder is killed, or stopped for a while: then it still believes afterwards."""
        self.holder, self.free_ms = None, self.now_ms + TTL_MS
        self.killed += 1
        if self.random.random() < 0.5:
            self.processes[process.number] = Process(process.number)
        else:
            process.asleep_ms = self.now_ms + self.random.randrange(600_000)

    def work(self, process: Process) -> None:
        """What the process does in its turn: with what it read before it slept, if it did."""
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
                process.run, process.busy_ms = run, self.now_ms + length_ms
        elif self.holder is not process:
            process.fence = 0

    def end(self, process: Process, run: TaskRun) -> None:
        assert self.record is not None
        process.known, process.run = self.record, None
        self.write(
            process,
            record_run_result(self.record, replace(run, state=TaskRunState.DONE, ended_ms=1)),
        )
        if self.holder is not process:
            process.fence = 0


def lived(plan: TaskPlan, seed: int, hours: int) -> World:
    """The world after so many hours, whose laws hold."""
    world, end_ms = World(plan, Random(seed)), START_MS + hours * HOUR_MS
    while world.now_ms < end_ms + HOUR_MS:
        world.step()
    assert set(world.begun.values()) == {1}  # each attempt has one process
    attempts = Counter(time for time, _ in world.begun)
    assert max(attempts.values()) <= (MAX_ATTEMPTS if plan.is_repeated else 1)
    last = dict(sorted(world.told))  # the newest time for which a run or word stands, by the first
    firsts = [*last]
    for time in takewhile(
        lambda time: time < end_ms, plan.schedule.iter_with_repeated_hour(START_MS + HOUR_MS)
    ):
        assert time <= last[firsts[bisect_right(firsts, time) - 1]]
    return world


def test_a_thousand_due_times() -> None:
    """Every five minutes, through the night in which clocks go back."""
    world = lived(TaskPlan(Schedule("*/5 * * * *", "Europe/Berlin")), 1, hours=85)
    assert world.killed > 500
    assert len(world.begun) > 900


@given(
    st.integers(0, 2**32),
    st.sampled_from(["* * * * *", "*/20 * * * *", "30 2,3 * * *"]),
    st.sampled_from([0, 600, None]),
    st.booleans(),
)
@settings(max_examples=20)
def test_whatever_a_process_wants(
    seed: int, line: str, late_s: int | None, is_repeated: bool
) -> None:
    """Times that may not be late, and runs that begin again."""
    lived(TaskPlan(Schedule(line, "Europe/Berlin"), late_s, is_repeated), seed, hours=5)
