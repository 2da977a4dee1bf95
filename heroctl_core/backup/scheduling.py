"""What is to be done for the backups at a moment: which run begins, which copy is stored next, and
when something is wrong with the state that is to be kept. Pure.

Schedules and their alerts go by the clock. The state's time never goes back and runs at half speed
while it is ahead of every clock: one start with a clock a year ahead would halve the backups of two
years. A clock can go back, so dates on record prove nothing alone: the log tells which run was the
last one, and what is dated more than an hour ahead counts as no success. After a clock was put back
by more than an hour one time of the schedule may have two backups; none is left out.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import takewhile
from typing import Final

from .. import limits
from ..base.clock import is_misdated
from ..base.schedule import Schedule, jitter_ms
from ..catalogue.backup_records import (
    LOCAL,
    Archive,
    Copy,
    CopyState,
    RestoreTest,
    Run,
    RunState,
    Verdict,
)
from .names import parse_name

RETRY_MS: Final = (60_000, 3_600_000)  # the first wait, doubled with each failure, and the longest
RETEST_MS: Final = (900_000, 24 * 3_600_000)  # a restore test fetches a whole archive
_STARTS_MAX: Final = 3
OPEN_EVERY_MS: Final = 7 * 24 * 3600 * 1000
_TO_STORE: Final = (CopyState.PENDING, CopyState.UNVERIFIED)


def retry_after_ms(failures: int, waits_ms: tuple[int, int] = RETRY_MS) -> int:
    """How long to wait after so many failures, the first one being 1."""
    first, longest = waits_ms
    return min(first << min(failures - 1, 16), longest)


def retest_ms(tests: Sequence[RestoreTest]) -> int | None:
    """When the last restore test is tried again, because it came to no verdict; None: it is not.
    `tests` has the newest first."""
    failures = len([*takewhile(lambda test: test.verdict is Verdict.ERROR, tests)])
    return tests[0].ended_ms + retry_after_ms(failures, RETEST_MS) if failures else None


def scheduled_ms(schedule: Schedule, cluster_id: str, jitter_s: int, now_ms: int) -> int:
    """The newest time of the schedule whose run may have begun: those missed before it are not made
    up for."""
    times = schedule.until(now_ms)
    return next(time for time in times if time + jitter_ms(cluster_id, time, jitter_s) <= now_ms)


def times_ahead(schedule: Schedule, cluster_id: str, jitter_s: int, now_ms: int) -> Iterator[int]:
    """When the next runs begin, each with its jitter."""
    for time in schedule.after(scheduled_ms(schedule, cluster_id, jitter_s, now_ms)):
        yield time + jitter_ms(cluster_id, time, jitter_s)


def next_run(runs: Sequence[Run], due_ms: int, now_ms: int) -> Run | None:
    """The run that begins now, as it was asked for; None: there is none. `runs` has the newest
    first.

    One by hand goes first. Of the schedule it is the newest time that is due; what failed is tried
    again until the next one is. A clock that went back a little brings nothing that was done; after
    one that was further ahead the schedule goes on from where it is now.
    """
    asked = [run for run in runs if run.state is RunState.REQUESTED]
    if asked:
        return min(asked, key=lambda run: run.name)
    newest = {run.scheduled_ms: run for run in sorted(runs, key=lambda run: run.name)}
    lost = [run for run in newest.values() if run.by_hand and run.state is RunState.ABANDONED]
    for run in lost:
        if run.attempt < _STARTS_MAX:
            return _again(run)
    last = next((newest[run.scheduled_ms] for run in runs if not run.by_hand), None)
    if last is None or last.scheduled_ms < due_ms or is_misdated(last.scheduled_ms, now_ms):
        new = Run(due_ms, now_ms, "", "", state=RunState.REQUESTED)
        # A clock that was wrong may have used that time before.
        return replace(new, attempt=newest[due_ms].attempt + 1) if due_ms in newest else new
    if last.state not in (RunState.FAILED, RunState.ABANDONED):
        return None
    # The first leader that is lost costs no time; when each one is, the backup may be the reason.
    failures = last.attempt - (last.state is RunState.ABANDONED)
    ended_ms = last.ended_ms or last.started_ms
    is_due = failures == 0 or now_ms >= ended_ms + retry_after_ms(failures)
    return _again(last) if is_due else None


def plan_key_change_run(runs: Sequence[Run], key_ids: str, now_ms: int) -> Run | None:
    """Return a new run if the last snapshot was encrypted for other keys than `key_ids`.

    Until that run, restoring the latest state needs the former key. `runs` has the newest first.
    """
    newer = [*takewhile(lambda run: run.state is not RunState.DONE or not run.key_ids, runs)]
    if len(newer) == len(runs) or runs[len(newer)].key_ids == key_ids:
        return None
    if failed := [run for run in newer if run.key_ids == key_ids]:
        ended_ms = failed[0].ended_ms or failed[0].started_ms
        if abs(now_ms - ended_ms) < retry_after_ms(len(failed)):
            return None
    return Run(now_ms, now_ms, "", "", by_hand=True, state=RunState.REQUESTED, by="key change")


def _again(run: Run) -> Run:
    """The next attempt."""
    new = replace(run, state=RunState.REQUESTED, attempt=run.attempt + 1)
    return replace(new, ended_ms=None, archive=None, error=None, reason=None)


def to_store(
    archives: Sequence[Archive], node: str, destination: str, pruned: Container[str] = ()
) -> list[Archive]:
    """The archives that this node has and that are still to be stored there, the newest first: it
    is the one that somebody will need. `archives` has the newest first. A destination that is new
    gets that one if a run is known to have made it: the next run may be a week away. One where
    retention has looked, `pruned`, is not new: somebody has deleted what was there."""
    here = [archive for archive in archives if LOCAL + node in archive.copies]
    if destination not in pruned and not any(destination in a.copies for a in archives):
        pending = {destination: Copy(CopyState.PENDING, 0)}
        newest = [archive for archive in here if archive is archives[0] and archive.run]
        return [replace(archive, copies={**archive.copies, **pending}) for archive in newest]
    found = [
        archive
        for archive in here
        if destination in archive.copies and archive.copies[destination].state in _TO_STORE
    ]
    return sorted(found, key=lambda archive: archive.created_ms, reverse=True)


def stranded(archive: Archive, nodes: Container[str]) -> list[str]:
    """The destinations that will not get this archive, because none of these nodes has it."""
    holders = [name.removeprefix(LOCAL) for name in archive.copies if name.startswith(LOCAL)]
    if any(holder in nodes for holder in holders):
        return []
    return [name for name, copy in archive.copies.items() if copy.state is CopyState.PENDING]


def is_to_be_opened(archives: Iterable[Archive], destination: str, now_ms: int) -> bool:
    """Whether no copy there was read back whole for a week: a digest that the destination tells is
    no proof that it still has the bytes."""
    copies = (archive.copies.get(destination) for archive in archives)
    opened = (copy.opened_ms or 0 for copy in copies if copy is not None)
    last_ms = max((time for time in opened if not is_misdated(time, now_ms)), default=0)
    return now_ms - last_ms >= OPEN_EVERY_MS


@dataclass(frozen=True, slots=True)
class Past:
    """The backups that a state knows as its own: what is in each of them (NamedArchive.saved). Some
    of before `since_ms` are forgotten. Those of before `accepted_ms` were given up by somebody who
    accepted an older state."""

    made: frozenset[tuple[object, ...]]
    since_ms: int = 0
    accepted_ms: int = 0


def past_of(runs: Sequence[Run], archives: Iterable[Archive]) -> Past:
    """What the records say; `runs` with the newest first."""
    known = [archive for archive in archives if archive.run]  # also of a run whose end is not noted
    names = {run.archive for run in runs if run.archive} | {archive.name for archive in known}
    return Past(
        frozenset(says.saved for says in map(parse_name, names) if says is not None),
        runs[-1].started_ms if len(runs) >= limits.BACKUP_RECORDS else 0,
        max((archive.created_ms for archive in known if archive.accepts_older), default=0),
    )


def newer_state(archive: str, others: Iterable[str], past: Past) -> str | None:
    """The archive made before this one that this state does not come from: then the cluster went
    back, as with an old copy of a disk, and what it saves now is no successor. By names.

    Revisions alone prove nothing: each run raises them. But a state that goes on from a backup has
    that on record, and an older one has not. Only a restore forgets, and begins a new generation.
    """
    new = parse_name(archive)
    before = {
        other: says
        for other in others
        if new is not None
        and (says := parse_name(other)) is not None
        and says.cluster_id == new.cluster_id
        and past.accepted_ms <= says.created_ms < new.created_ms
    }
    if new is None or not before:
        return None
    name, last = max(before.items(), key=lambda item: (item[1].created_ms, item[1].state))
    may_be_forgotten = last.generation < new.generation or last.created_ms < past.since_ms
    goes_on = last.saved in past.made or (may_be_forgotten and last.state <= new.state)
    return None if goes_on else name
