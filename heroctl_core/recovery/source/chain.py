"""Apply change segments to a state, in order, up to a recovery target. This module does no I/O.

The revision range in a segment's name shows whether the segment may come next, and the table
fingerprints in the segment confirm it. Revisions alone prove nothing, because two clones of one
cluster continue with the same numbers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import accumulate

from ...backup.naming.names import SegmentName
from ...errors import RecoveryError
from ...snapshot.change_segment import ChangeSegment, RevisionChanges
from ...state.tables import Table
from ..facts import METRICS

# Rows by kind and key. None means that the row does not exist.
Rows = dict[tuple[str, str], bytes | None]
Load = Callable[[str], ChangeSegment | None]


@dataclass(frozen=True, slots=True)
class RecoveryTarget:
    """A recovery target: the state below revision `before`, or up to time `until_ms`.

    With neither, it is the latest state.
    """

    before: int | None = None
    until_ms: int | None = None

    @property
    def is_point_in_time(self) -> bool:
        """Whether the target is a time or a revision, and not the latest state."""
        return self != RecoveryTarget()

    def suggest_revision(self, revision: int) -> str:
        """Return the option that selects the state at `revision` in place of this target."""
        instead = "" if self.until_ms is None else " instead of --at"
        return f"--before {revision + 1:d}{instead}"

    def includes(self, revision: int, time_ms: int) -> bool:
        """Check whether a change with this revision and time lies within the target."""
        is_early = self.before is None or revision < self.before
        return is_early and (self.until_ms is None or time_ms <= self.until_ms)


@dataclass(frozen=True, slots=True)
class StatePosition:
    """The revision, times and metadata of a state, as a `ChangeSegment` records them."""

    revision: int
    time_ms: int
    real_ms: int
    versions: Mapping[str, int]
    audit_head: bytes


@dataclass(frozen=True, slots=True)
class ReplayOutcome:
    """The result of applying segments.

    Attributes:
        applied: The number of segments that were applied.
        foreign: The number of segments that belong to another history.
        behind_gap: The highest stored revision that a gap makes unreachable, or 0.
        is_at_target: Whether the target was reached, so that no later change is wanted.
    """

    applied: int
    foreign: int
    behind_gap: int
    is_at_target: bool = field(default=False, compare=False)


@dataclass(slots=True)
class ReplayState:
    """The mutable state during a replay: its tables by kind, and its position."""

    tables: dict[str, Table]
    now: StatePosition

    def apply_rows(self, rows: Rows, now: StatePosition) -> tuple[Rows, StatePosition]:
        """Write `rows` and set the position. Return the arguments that undo this call."""
        before: Rows = {}
        for (kind, key), row in rows.items():
            table = self.tables.get(kind)
            if table is None:
                table = self.tables[kind] = Table(kind)
            old = before[kind, key] = table.get(key)
            if row is not None:
                table.put(key, row)
            elif old is not None:
                table.delete(key)
        was = self.now
        self.now = now
        return before, was

    def matches_end_of(self, segment: ChangeSegment) -> bool:
        """Check whether the rows match the fingerprints at the end of a segment."""
        wanted = {kind: number for kind, number in segment.fingerprints.items() if number}
        return self.fingerprints() == wanted

    def fingerprints(self) -> dict[str, int]:
        """Return the fingerprints of non-empty tables, except metrics, which segments omit."""
        tables = self.tables.items()
        return {
            kind: table.fingerprint for kind, table in tables if table.count and kind != METRICS
        }


def apply_segments(
    state: ReplayState, names: Mapping[str, SegmentName], load: Load, target: RecoveryTarget
) -> ReplayOutcome:
    """Apply change segments to `state` in revision order until `target` is reached.

    `names` lists the segments that were written in the same generation and epoch as the state.
    `load` reads a segment by name, and returns None if it is unreadable.

    Raises:
        RecoveryError: Two histories continue from one state, and either could be the right one.
    """
    return _SegmentWalk(state, load, target).apply_all(names)


def sort_for_replay(names: Mapping[str, SegmentName]) -> list[str]:
    """Return the names in the order in which `apply_segments` loads or skips them."""
    return sorted(names, key=lambda name: (names[name].revision, -names[name].after, name))


@dataclass(frozen=True, slots=True)
class _UndoRecord:
    """The data that undoes one applied segment."""

    name: str
    rows: Rows
    position: StatePosition


@dataclass(slots=True)
class _SegmentWalk:
    """One pass over a set of segments, which applies those that continue the state."""

    state: ReplayState
    load: Load
    target: RecoveryTarget
    # The newest entry is last. It reaches back only to where the remaining segments start.
    undo_log: list[_UndoRecord] = field(default_factory=list)
    is_at_target: bool = False

    def apply_all(self, names: Mapping[str, SegmentName]) -> ReplayOutcome:
        order = sort_for_replay(names)
        lowest_starts = _list_lowest_start_revisions([names[name] for name in order])
        applied = 0
        highest_missed = 0  # The end of the last segment that is unreadable or follows a gap.
        foreign_ends = set[int]()  # The ends of the segments that belong to another history.
        self.is_at_target = self.state.now.revision + 1 == self.target.before
        for name, lowest_start in zip(order, lowest_starts, strict=True):
            segment = None  # Release the previous one first, because a segment can be large.
            self.undo_log = self._list_undo_records(lowest_start)
            parsed = names[name]
            revision = self.state.now.revision
            if self.is_at_target or parsed.revision <= revision:
                # The segment is not needed, but it may show that the history has forked.
                if self._list_undo_records(parsed.after) and (segment := self.load(name)):
                    self._refuse_forked_history(name, segment)
            elif parsed.after > revision:
                # A segment that continues another history does not show a gap in this one.
                if parsed.after in foreign_ends:
                    foreign_ends.add(parsed.revision)
                else:
                    highest_missed = max(highest_missed, parsed.revision)
            elif (segment := self.load(name)) is None:
                highest_missed = max(highest_missed, parsed.revision)
            elif self._apply_segment(name, segment):
                applied += 1
            else:
                self._refuse_forked_history(name, segment)
                foreign_ends.add(parsed.revision)
        has_gap = not self.is_at_target and highest_missed > self.state.now.revision
        behind_gap = highest_missed if has_gap else 0
        return ReplayOutcome(applied, len(foreign_ends), behind_gap, self.is_at_target)

    def _apply_segment(self, name: str, segment: ChangeSegment) -> bool:
        """Apply a segment, stopping at the target.

        Return False and change nothing if its fingerprints do not match.
        """
        state = self.state
        now = self.state.now
        steps = [step for step in segment.steps if step.revision > now.revision]
        undo = state.apply_rows(_merge_row_changes(steps), _read_end_position(segment))
        if not state.matches_end_of(segment):
            state.apply_rows(*undo)
            return False
        if not self.target.includes(segment.head.revision, segment.time_ms):
            state.apply_rows(*undo)
            steps = [step for step in steps if self.target.includes(step.revision, step.time_ms)]
            undo = state.apply_rows(
                _merge_row_changes(steps), self._compute_position_at_target(segment, steps)
            )
            self.is_at_target = True
        self.is_at_target |= self.state.now.revision + 1 == self.target.before
        self.undo_log.append(_UndoRecord(name, *undo))
        return True

    def _compute_position_at_target(
        self, segment: ChangeSegment, steps: Sequence[RevisionChanges]
    ) -> StatePosition:
        """Return the revision and time of a recovery target that lies inside `segment`.

        `steps` are the segment's changes up to the target.
        """
        now = self.state.now
        end = _read_end_position(segment)
        positions = [(step.revision, step.time_ms) for step in steps]
        revision, time_ms = max(positions, default=(now.revision, now.time_ms))
        if self.target.before is not None:  # A revision that changed no row has no step.
            revision = min(self.target.before - 1, segment.head.revision)
        real_ms = end.real_ms - (end.time_ms - time_ms)
        return replace(end, revision=revision, time_ms=time_ms, real_ms=real_ms)

    def _list_undo_records(self, revision: int) -> list[_UndoRecord]:
        """Return the undo records of the applied segments that start at `revision` or later."""
        return [undo for undo in self.undo_log if undo.position.revision >= revision]

    def _refuse_forked_history(self, name: str, segment: ChangeSegment) -> None:
        """Raise RecoveryError if `segment` forks from the history that was already replayed.

        After a rollback or a cloning, two segments continue the same state, and the order of their
        names must not choose between them. This undoes the replay up to the start of `segment`,
        tries the segment there, and then redoes the replay.
        """
        state = self.state
        undo_records = self._list_undo_records(segment.head.after)
        if not undo_records:
            return
        here = state.now
        fingerprints = state.fingerprints()
        redo_records = [
            state.apply_rows(undo.rows, undo.position) for undo in reversed(undo_records)
        ]
        start = state.now
        steps = [step for step in segment.steps if step.revision > start.revision]
        undo = state.apply_rows(_merge_row_changes(steps), _read_end_position(segment))
        continues_start = state.matches_end_of(segment)
        state.apply_rows(*undo)
        diverges = False
        if continues_start:
            # It is a fork only if it leads to other rows at the point that the replay has reached.
            if self.is_at_target:
                steps = [s for s in steps if self.target.includes(s.revision, s.time_ms)]
            else:
                steps = [s for s in steps if s.revision <= here.revision]
            undo = state.apply_rows(_merge_row_changes(steps), here)
            diverges = state.fingerprints() != fingerprints
            state.apply_rows(*undo)
        for redo in reversed(redo_records):
            state.apply_rows(*redo)
        if diverges:
            raise RecoveryError(
                f"two histories continue after revision {start.revision}: "
                f"{undo_records[0].name} and {name}",
                hint="the cluster was rolled back or cloned. To keep one history, move the other's "
                "segments out of changes/, starting with the one named here; or give up both with "
                f"{self.target.suggest_revision(start.revision)}",
            )


def _read_end_position(segment: ChangeSegment) -> StatePosition:
    return StatePosition(
        segment.head.revision,
        segment.time_ms,
        segment.real_ms,
        segment.versions,
        segment.audit_head,
    )


def _merge_row_changes(steps: Iterable[RevisionChanges]) -> Rows:
    """Return the final value of each row that the steps change."""
    return {(kind, key): row for step in steps for kind, key, row in step.changes}


def _list_lowest_start_revisions(order: Sequence[SegmentName]) -> list[int]:
    """Return for each segment the lowest revision at which it or a later one starts."""
    return list(accumulate((parsed.after for parsed in reversed(order)), min))[::-1]
