"""What the holder of a task does at a moment: which run begins, and what is said of times without
one. Pure.

All of it is one new record, written before anything begins and only if nobody wrote in between. So
no due time begins twice, whatever became of the lock, and none passes without a word.

Plans go by the clocks of most members, which can be wrong together and be put right. What such a
clock decided for times that were still to come is taken back then; they have their runs when they
really come. What has begun for a time that is past is never begun again.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import lru_cache
from typing import Final

from .. import limits
from ..base.clock import is_misdated
from ..base.quoting import quote
from ..base.schedule import Schedule, complaint, zone_complaint
from ..errors import CommandRejected
from ..values.tasks import TaskRun, TaskRunState
from .records import RUNS, Record

IN_TIME_MS: Final = 60_000  # another process takes a task over in less
STARTS_MAX: Final = 3  # the run itself may be what ends its processes, one after the other
_CLOCK: Final = "a clock that was ahead"


@dataclass(frozen=True, slots=True)
class Plan:
    """How a process wants a task to run. `late_s`: how late a missed time may still have its run;
    None: however late. `is_repeated`: a run is begun again when its process was lost."""

    schedule: Schedule
    late_s: int | None = None
    is_repeated: bool = False


def plan_of(cron: object, zone: object, late_s: object, on_lost: object) -> Plan:
    """The plan of these words; CommandRejected invalid for what is none."""
    if not isinstance(cron, str) or (wrong := complaint(cron)):
        wrong = wrong if isinstance(cron, str) else "is no text"
        raise CommandRejected("invalid", f"cron is {quote(cron)}: it {wrong}")
    if not isinstance(zone, str) or (wrong := zone_complaint(zone)):
        raise CommandRejected("invalid", f"zone {quote(zone)} {wrong or 'is no text'}")
    if late_s is not None and (type(late_s) is not int or late_s < 0):
        raise CommandRejected(
            "invalid", f"late_s is {quote(late_s)}, not a number of seconds or None"
        )
    if on_lost not in ("leave", "again"):
        raise CommandRejected("invalid", f"on_lost is {quote(on_lost)}; allowed: leave, again")
    return Plan(Schedule(cron, zone), late_s, on_lost == "again")


@dataclass(frozen=True, slots=True)
class Holder:
    """The process that has the lock of the task: itself in words, and the fence."""

    runner: str
    fence: int


def decided(record: Record | None, plan: Plan, holder: Holder, now_ms: int, epoch: int) -> Record:
    """The record as it is to be written now; the same one when there is nothing to do. A run in it
    that is RUNNING by this holder begins once it is written: who asks runs none, so the answer to
    an earlier claim may have got lost."""
    line, zone = plan.schedule.line, plan.schedule.timezone
    if record is None:
        return Record(line, zone, now_ms, now_ms, epoch)
    if is_misdated(record.noted_ms, now_ms):
        record = _put_right(record, now_ms)
    if (record.cron, record.zone) != (line, zone) and (problem := find_problem(record)):
        # The due times of the old schedule cannot be computed, which must not block the new one.
        run = TaskRun(now_ms, now_ms, now_ms, TaskRunState.UNKNOWN, error=problem)
        record = _with(record, run, noted_ms=now_ms)
        record = replace(record, cron=line, zone=zone, settled_ms=max(record.settled_ms, now_ms))
    if record.epoch != epoch:
        record = replace(_restored(record, now_ms), epoch=epoch)
    if (record.cron, record.zone) != (line, zone):
        told = f'its schedule was changed to "{line}" ({zone})'
        record = replace(_settled(record, now_ms, TaskRunState.MISSED, told), cron=line, zone=zone)
    return _begun(record, plan, holder, now_ms)


def ended(record: Record, run: TaskRun) -> Record:
    """With what became of a run. A record that was restored meanwhile does not know it: it is
    added."""
    if run.state is TaskRunState.DONE:
        record = replace(record, done_ms=run.ended_ms or 0)
    name, end = _name(run), (run.state, run.ended_ms, run.error)
    if not any(_name(each) == name for each in record.runs):
        return _with(record, run, noted_ms=record.noted_ms)
    runs = (_over(each, *end) if _name(each) == name else each for each in record.runs)
    return replace(record, runs=tuple(runs))


def _over(run: TaskRun, state: TaskRunState, ended_ms: int | None, error: str | None) -> TaskRun:
    return replace(run, state=state, ended_ms=ended_ms, error=error)


def requested(record: Record, by: str, now_ms: int, request_id: bytes = b"") -> Record:
    """With a run by hand, which begins as soon as no other is under way; one that waits already is
    enough. A request that comes again asks for nothing more, whatever became of its run."""
    if request_id in dict(record.asked):
        return record
    run = record.requested
    if run is None:
        run = TaskRun(now_ms, now_ms, now_ms, TaskRunState.REQUESTED, by=by)
        record = _with(record, run, noted_ms=now_ms)
    if not request_id:
        return record
    return replace(record, asked=((request_id, run.due_ms), *record.asked)[:RUNS])


def resumed(record: Record, now_ms: int) -> Record:
    """No longer paused. What was due meanwhile was not wanted."""
    return replace(record, paused_by=None, settled_ms=now_ms, noted_ms=now_ms)


def next_ms(record: Record) -> int:
    """The first due time that is not settled; one that is past is missed."""
    return _next_ms(record.cron, record.zone, record.settled_ms)


def find_problem(record: Record) -> str | None:
    """Return why this process cannot compute the record's due times, or None if it can."""
    if len(record.cron) > limits.CRON_BYTES:
        return f"its cron line {complaint(record.cron)}"
    try:
        next_ms(record)
    except (LookupError, ValueError, OverflowError, OSError):  # zoneinfo, croniter, datetime
        if zone_complaint(record.zone):
            return f"its time zone {record.zone!r:.100} is not known on this node"
        return f"its cron line {complaint(record.cron) or 'has no next due time'}"
    return None


@lru_cache(maxsize=2 * limits.TASKS)  # with fewer entries than tasks, every lookup would miss
def _next_ms(line: str, zone: str, time_ms: int) -> int:
    """Asked every second by each holder, and the answer changes once in a run."""
    return next(Schedule(line, zone).elapsed(time_ms))


def _begun(record: Record, plan: Plan, holder: Holder, now_ms: int) -> Record:
    """With the run that begins now, if there is one."""
    new = TaskRun(now_ms, now_ms, now_ms, runner=holder.runner, fence=holder.fence)
    lost = next((run for run in record.runs if run.state is TaskRunState.RUNNING), None)
    if lost is not None and lost.fence == holder.fence:
        return record
    if lost is not None:
        told = f"{lost.runner} ended, or lost the task, before the run was over"
        record = ended(record, replace(lost, state=TaskRunState.LOST, ended_ms=now_ms, error=told))
        if plan.is_repeated and lost.attempt < STARTS_MAX and record.paused_by is None:
            again = replace(new, due_ms=lost.due_ms, first_ms=lost.first_ms, by=lost.by)
            return _with(record, replace(again, attempt=lost.attempt + 1), noted_ms=now_ms)
    if (asked := record.requested) is not None:
        rest = tuple(run for run in record.runs if run is not asked)
        new = replace(new, due_ms=asked.due_ms, first_ms=asked.due_ms, by=asked.by)
        return _with(replace(record, runs=rest), new, noted_ms=now_ms)
    if record.paused_by is not None or (due := _due(record, now_ms)) is None:
        return record
    first_ms, due_ms = due
    if plan.late_s is None or now_ms - due_ms <= max(plan.late_s * 1000, IN_TIME_MS):
        new = replace(new, due_ms=due_ms, first_ms=first_ms)
        return replace(_with(record, new, noted_ms=now_ms), settled_ms=due_ms)
    return _settled(record, now_ms, TaskRunState.MISSED, "no process could begin it in time")


def _restored(record: Record, now_ms: int) -> Record:
    """After a restore nobody knows what was done since the archive was made."""
    told = "the cluster was restored: nobody knows whether it was done"
    open_states = (TaskRunState.REQUESTED, TaskRunState.RUNNING)
    runs = tuple(
        replace(run, state=TaskRunState.UNKNOWN, error=told) if run.state in open_states else run
        for run in record.runs
    )
    return _settled(replace(record, runs=runs), now_ms, TaskRunState.UNKNOWN, told)


def _put_right(record: Record, now_ms: int) -> Record:
    """Without what a clock decided that was ahead, but for the runs that it began."""
    runs, open_ms, begun_ms = [], [now_ms, record.settled_ms], [0]
    for run in record.runs:
        if run.by is None and is_misdated(run.noted_ms, now_ms):
            if run.has_begun and run.due_ms <= now_ms:
                begun_ms.append(run.due_ms)
            else:
                open_ms.append(run.first_ms - 1)
                if not run.has_begun:
                    continue
                run = replace(run, by=_CLOCK)  # the schedule's own is still to come
        elif run.by is None and run.has_begun:
            begun_ms.append(run.due_ms)
        runs.append(run)
    settled_ms = max(min(open_ms), *begun_ms)
    return replace(record, runs=tuple(runs), settled_ms=settled_ms, noted_ms=now_ms)


def _settled(record: Record, now_ms: int, state: TaskRunState, told: str) -> Record:
    """With a word on what was due until now and has no run."""
    due = _due(record, now_ms) if record.paused_by is None else None
    if due is not None:
        first_ms, due_ms = due
        record = _with(
            record, TaskRun(due_ms, first_ms, now_ms, state, error=told), noted_ms=now_ms
        )
    return replace(record, settled_ms=max(record.settled_ms, now_ms), noted_ms=now_ms)


def _due(record: Record, now_ms: int) -> tuple[int, int] | None:
    """The first and the newest time that is due and not settled."""
    first_ms, schedule = next_ms(record), Schedule(record.cron, record.zone)
    if first_ms > now_ms:
        return None
    # Bisect, because a task may have missed a year of minutes. None is due in (end_ms, now_ms].
    newest_ms, end_ms = first_ms, now_ms
    while (following_ms := next(schedule.elapsed(newest_ms))) <= now_ms:
        middle_ms = (following_ms + end_ms) // 2
        if (later_ms := next(schedule.elapsed(middle_ms))) <= now_ms:
            newest_ms = later_ms
        else:
            newest_ms, end_ms = following_ms, middle_ms
    return first_ms, newest_ms


def _with(record: Record, run: TaskRun, *, noted_ms: int) -> Record:
    """With one more run, the newest; the oldest is forgotten."""
    return replace(record, runs=(run, *record.runs)[:RUNS], noted_ms=noted_ms)


def _name(run: TaskRun) -> tuple[int, int, int]:
    """Its own among all runs of a task."""
    return run.due_ms, run.attempt, run.fence
