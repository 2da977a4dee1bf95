"""Pure scheduling decisions: which run starts, and which upload is next.

Schedules and their alerts use the wall clock. The state machine's time never goes back, and runs at
half speed while it is ahead of every clock, so one start with a clock that is a year ahead would
halve the number of backups for two years.

A wall clock can go back, so recorded times prove nothing on their own. The log order determines
which run was last, and a run dated more than an hour ahead does not count as a success. After a
clock is set back by more than an hour, a scheduled time may get two backups, but none is skipped.

A new or restored cluster is backed up immediately, unless it is the target of restore tests. A
scheduled time that daylight saving skips or repeats gets one run.
"""

from __future__ import annotations

from collections.abc import Container, Iterator, Sequence
from dataclasses import replace
from itertools import takewhile
from typing import Final

from ...base.clock import is_future_dated
from ...base.schedule import Schedule, jitter_ms
from ...services.backup_records.backup_records import (
    AFTER_RESTORE,
    KEY_CHANGE,
    LOCAL_PREFIX,
    Archive,
    Copy,
    CopyState,
    RestoreTest,
    Run,
    RunState,
    Verdict,
)
from ..naming.names import parse_archive_name

# The first retry delay, which doubles with each failure, and the maximum.
RETRY_MS: Final = (60_000, 3_600_000)
# These are longer, because a restore test downloads a whole archive.
RETEST_MS: Final = (900_000, 24 * 3_600_000)
_MANUAL_ATTEMPTS_MAX: Final = 3
_UPLOAD_STATES: Final = (CopyState.PENDING, CopyState.UNVERIFIED)


def retry_after_ms(failures: int, waits_ms: tuple[int, int] = RETRY_MS) -> int:
    """Return the exponential backoff delay after `failures` failures, counted from 1."""
    first, longest = waits_ms
    return min(first << min(failures - 1, 16), longest)


def next_test_retry_ms(tests: Sequence[RestoreTest]) -> int | None:
    """Return when to retry the last restore test if it was inconclusive, or else None.

    `tests` is newest first.
    """
    failures = len([*takewhile(lambda test: test.verdict is Verdict.ERROR, tests)])
    return tests[0].ended_ms + retry_after_ms(failures, RETEST_MS) if failures else None


def latest_due_time_ms(schedule: Schedule, cluster_id: str, jitter_s: int, now_ms: int) -> int:
    """Return the latest scheduled backup time that has passed, allowing for jitter.

    Backups that were missed at earlier scheduled times are not made up.
    """
    times = schedule.iter_due_backward(now_ms)
    return next(time for time in times if time + jitter_ms(cluster_id, time, jitter_s) <= now_ms)


def iter_upcoming_times(
    schedule: Schedule, cluster_id: str, jitter_s: int, now_ms: int
) -> Iterator[int]:
    """Yield the start times of the upcoming scheduled runs, including jitter."""
    for time in schedule.iter_due_after(latest_due_time_ms(schedule, cluster_id, jitter_s, now_ms)):
        yield time + jitter_ms(cluster_id, time, jitter_s)


def find_requested_run(runs: Sequence[Run]) -> Run | None:
    """Return the oldest run that waits for a leader to start it, or None."""
    requested = (run for run in runs if run.state is RunState.REQUESTED)
    return min(requested, key=lambda run: run.name, default=None)


def choose_next_run(runs: Sequence[Run], due_ms: int, now_ms: int) -> Run | None:
    """Return the run to start now, in the requested state, or None. `runs` is newest first.

    Manual runs come first. Otherwise it is the latest scheduled time that is due, and a failed run
    is retried until the next one is due. A clock that was set back slightly repeats no run. After a
    clock that was far ahead is corrected, the schedule continues from the current time.
    """
    if requested := find_requested_run(runs):
        return requested
    newest = {run.scheduled_ms: run for run in sorted(runs, key=lambda run: run.name)}
    lost = [run for run in newest.values() if run.by_hand and run.state is RunState.ABANDONED]
    for run in lost:
        if run.attempt < _MANUAL_ATTEMPTS_MAX:
            return _build_next_run_attempt(run)
    last = next((newest[run.scheduled_ms] for run in runs if not run.by_hand), None)
    if last is None or last.scheduled_ms < due_ms or is_future_dated(last.scheduled_ms, now_ms):
        new = Run(due_ms, now_ms, "", "", state=RunState.REQUESTED)
        # A wrong clock may already have produced a run for this time.
        return replace(new, attempt=newest[due_ms].attempt + 1) if due_ms in newest else new
    if last.state not in (RunState.FAILED, RunState.ABANDONED):
        return None
    # The first abandoned attempt is retried immediately. If leaders keep failing, the backup may be
    # the cause, so later attempts back off.
    failures = last.attempt - (last.state is RunState.ABANDONED)
    ended_ms = last.ended_ms or last.started_ms
    is_due = failures == 0 or now_ms >= ended_ms + retry_after_ms(failures)
    return _build_next_run_attempt(last) if is_due else None


def plan_key_change_run(runs: Sequence[Run], key_ids: str, now_ms: int) -> Run | None:
    """Return a new run if the last snapshot was encrypted for other keys than `key_ids`.

    Until that run, restoring the latest state needs the former key. `runs` has the newest first.
    """
    newer = [*takewhile(lambda run: run.state is not RunState.DONE or not run.key_ids, runs)]
    if len(newer) == len(runs) or runs[len(newer)].key_ids == key_ids:
        return None
    if _is_backing_off([run for run in newer if run.key_ids == key_ids], now_ms):
        return None
    return Run(now_ms, now_ms, "", "", by_hand=True, state=RunState.REQUESTED, by=KEY_CHANGE)


def plan_run_after_restore(runs: Sequence[Run], restored_revision: int, now_ms: int) -> Run | None:
    """Return a new run if no snapshot follows the restore at `restored_revision`, which may be 0.

    Until that run, the latest backup is the state that was replaced. `runs` has the newest first.
    """
    snapshots = (parse_archive_name(run.archive or "") for run in runs)
    if max((name.revision for name in snapshots if name), default=0) >= restored_revision:
        return None
    unsuccessful = takewhile(lambda run: run.state is not RunState.DONE, runs)
    if _is_backing_off([run for run in unsuccessful if run.by == AFTER_RESTORE], now_ms):
        return None
    return Run(now_ms, now_ms, "", "", by_hand=True, state=RunState.REQUESTED, by=AFTER_RESTORE)


def _is_backing_off(failed: Sequence[Run], now_ms: int) -> bool:
    if not failed:
        return False
    ended_ms = failed[0].ended_ms or failed[0].started_ms
    return abs(now_ms - ended_ms) < retry_after_ms(len(failed))


def _build_next_run_attempt(run: Run) -> Run:
    new = replace(run, state=RunState.REQUESTED, attempt=run.attempt + 1)
    return replace(new, ended_ms=None, archive=None, error=None, reason=None)


def find_pending_uploads(
    archives: Sequence[Archive], node: str, destination: str, pruned: Container[str] = ()
) -> list[Archive]:
    """Return this node's snapshots that still need uploading to a destination, newest first.

    The newest comes first because a restore is most likely to need it. `archives` is newest first.

    A new destination gets the newest snapshot, if a recorded run made it, because the next run may
    be a week away. A destination in `pruned`, where retention has run, is not new: its snapshots
    were deleted.
    """
    local = [archive for archive in archives if LOCAL_PREFIX + node in archive.copies]
    if destination not in pruned and not any(destination in a.copies for a in archives):
        pending = {destination: Copy(CopyState.PENDING, 0)}
        newest = [archive for archive in local if archive is archives[0] and archive.run]
        return [replace(archive, copies={**archive.copies, **pending}) for archive in newest]
    waiting = [
        archive
        for archive in local
        if destination in archive.copies and archive.copies[destination].state in _UPLOAD_STATES
    ]
    return sorted(waiting, key=lambda archive: archive.created_ms, reverse=True)


def find_uploads_without_source_file(archive: Archive, nodes: Container[str]) -> list[str]:
    """Return the destinations with a pending copy if none of `nodes` has the snapshot file."""
    holders = [
        name.removeprefix(LOCAL_PREFIX) for name in archive.copies if name.startswith(LOCAL_PREFIX)
    ]
    if any(holder in nodes for holder in holders):
        return []
    return [name for name, copy in archive.copies.items() if copy.state is CopyState.PENDING]


def is_lost_with_member(run: Run, archive: Archive, member_ids: Container[str]) -> bool:
    """Check whether the member that saved a run's snapshot left before finishing the uploads.

    A node that lost its disk returns under the same name, but with a new member id and without the
    file. It may already have marked the copies as failed.
    """
    states = {copy.state for copy in archive.copies.values()}
    return run.member not in member_ids and bool(states & {CopyState.PENDING, CopyState.FAILED})
