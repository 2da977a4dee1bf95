"""Pure functions that decide which segment to upload next and when a new snapshot is needed.

Each destination holds a chain: a snapshot and all changes since. Changes can be lost before they
are uploaded, because memory and the spool are bounded and a restore replaces the state. Later
segments are still uploaded, and a newer snapshot turns them into a usable chain.

Writes between a restore and its first snapshot are held in memory. If they exceed JOURNAL_BYTES, or
that snapshot is taken by a node that started from a later Raft snapshot, the states before it
cannot be restored.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import reduce
from itertools import takewhile
from typing import Final

from ...base.clock import DAY_MS
from ...services.backup_records.backup_records import (
    CONTINUOUS_BACKUP,
    Archive,
    CopyState,
    Run,
    RunState,
    UploadedChanges,
)
from ...services.backup_records.failed_checks import remove_mark
from ..runs.scheduling import retry_after_ms

# The first and the longest wait for a snapshot whose upload fails.
_FAILING_UPLOAD_WAIT_MS: Final = (600_000, DAY_MS)


@dataclass(frozen=True, slots=True)
class SpooledSegment:
    """A change segment in this node's spool.

    It holds the revisions greater than `after`, up to `revision`. `first_ms` and `time_ms` are the
    state machine's times at its first change and at its end.
    """

    name: str  # The object name at the destinations.
    after: int
    revision: int
    first_ms: int
    time_ms: int
    size_bytes: int


def find_next_segment(
    sent: UploadedChanges, segments: Iterable[SpooledSegment]
) -> SpooledSegment | None:
    """Return the next segment to upload, or None. `segments` is in ascending order."""
    return next((segment for segment in segments if segment.revision > sent.revision), None)


def advance_progress(sent: UploadedChanges, segment: SpooledSegment) -> UploadedChanges:
    """Return a destination's upload progress after it has also received `segment`."""
    if segment.revision <= sent.revision:
        return sent
    after = sent.after if segment.after <= sent.revision else segment.after
    return UploadedChanges(after, segment.revision, segment.time_ms)


def find_reachable_revision(sent: UploadedChanges, segments: Iterable[SpooledSegment]) -> int:
    """Return the highest revision that a destination can reach without a gap from `segments`."""
    revision = sent.revision
    for segment in segments:
        if segment.after <= revision:
            revision = max(revision, segment.revision)
    return revision


def find_required_base_revision(
    sent: UploadedChanges, segments: Iterable[SpooledSegment], flushed_revision: int
) -> int:
    """Return the lowest snapshot revision from which a destination's changes will have no gap.

    The destination will receive `segments` and all changes after `flushed_revision`.
    """
    sent = reduce(advance_progress, segments, sent)
    return sent.after if flushed_revision <= sent.revision else flushed_revision


def find_newest_snapshot_at(
    destination: str, archives: Iterable[Archive], generation: int
) -> Archive | None:
    """Return a generation's newest snapshot at a destination. `archives` is newest first."""
    return next(
        (
            archive
            for archive in archives
            if archive.generation == generation
            and (copy := archive.copies.get(destination)) is not None
            and copy.state is CopyState.OK
        ),
        None,
    )


def needs_snapshot(
    destination: str, after: int, archives: Iterable[Archive], generation: int, now_ms: int
) -> bool:
    """Check whether a destination has no stored or pending snapshot at or above revision `after`.

    A snapshot whose upload fails counts as present for a while: it has its own alert, and another
    upload would probably fail too. It must not count forever, because a store that forbids
    overwrites denies every retry after a lost response. The wait doubles with each such snapshot.
    """
    copies = [
        remove_mark(copy)
        for archive in archives
        if archive.generation == generation
        and archive.revision >= after
        and (copy := archive.copies.get(destination)) is not None
        and copy.state is not CopyState.MISSING
    ]
    failing_ms = [copy.failing_ms for copy in copies if copy.failing_ms is not None]
    if len(failing_ms) < len(copies):
        return False
    if not failing_ms:
        return True
    return now_ms - max(failing_ms) >= retry_after_ms(len(failing_ms), _FAILING_UPLOAD_WAIT_MS)


def may_request_backup_run(runs: Sequence[Run], now_ms: int) -> bool:
    """Check whether continuous backup may request a backup run now. `runs` is newest first.

    The scheduler starts a cluster's first run and retries its own failed runs.
    """
    if not runs or runs[0].state in (RunState.REQUESTED, RunState.RUNNING):
        return False
    last = runs[0]
    if last.by != CONTINUOUS_BACKUP:
        return last.by_hand or last.state is RunState.DONE
    failed = takewhile(
        lambda run: run.by == CONTINUOUS_BACKUP and run.state is not RunState.DONE, runs
    )
    wait_ms = retry_after_ms(max(1, len([*failed])))
    return abs(now_ms - (last.ended_ms or last.started_ms)) >= wait_ms
