"""A state that goes forward piece by piece, up to where a restore wants it. Pure.

Names say which pieces may come next, fingerprints which do. Revisions alone prove nothing: two
clusters that were cloned from one go on with the same numbers.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import accumulate

from ..backup.names import SegmentName
from ..errors import RecoveryError
from ..snapshot.change_segment import ChangeSegment, RevisionChanges
from ..state.tables import Table
from .facts import METRICS

Rows = dict[tuple[str, str], bytes | None]  # by kind and key; None: there is none
Load = Callable[[str], ChangeSegment | None]


@dataclass(frozen=True, slots=True)
class Target:
    """What a restore wants: the state below the revision `before`, of a time up to `until_ms`; the
    newest one where neither is given."""

    before: int | None = None
    until_ms: int | None = None

    @property
    def is_a_moment(self) -> bool:
        """Whether it is not simply the newest state."""
        return self != Target()

    def has(self, revision: int, time_ms: int) -> bool:
        """Whether a change of that revision and time is wanted."""
        is_early = self.before is None or revision < self.before
        return is_early and (self.until_ms is None or time_ms <= self.until_ms)


@dataclass(frozen=True, slots=True)
class Moment:
    """When a state was, and what else is said of it as a whole; see Piece."""

    revision: int
    time_ms: int
    real_ms: int
    versions: Mapping[str, int]
    audit_head: bytes


@dataclass(frozen=True, slots=True)
class Followed:
    """How far pieces led: `pieces` fitted, `foreign` were of another history. Where changes are
    stored that nothing leads to, `behind_hole` is the newest revision of these, else 0."""

    pieces: int
    foreign: int
    behind_hole: int
    is_at_target: bool = field(default=False, compare=False)  # no later change is wanted


@dataclass(slots=True)
class State:
    """The rows of a snapshot by kind, and what pieces make of them."""

    tables: dict[str, Table]
    now: Moment

    def move(self, rows: Rows, now: Moment) -> tuple[Rows, Moment]:
        """Puts these rows in place; what takes it back by the same call."""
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
        was, self.now = self.now, now
        return before, was

    def fits(self, piece: ChangeSegment) -> bool:
        """Whether the rows are those that the state had at the end of a piece."""
        wanted = {kind: number for kind, number in piece.fingerprints.items() if number}
        return self.fingerprints() == wanted

    def fingerprints(self) -> dict[str, int]:
        """Those of all kinds with rows, but of what no piece has."""
        tables = self.tables.items()
        return {
            kind: table.fingerprint for kind, table in tables if table.count and kind != METRICS
        }


def follow(state: State, names: Mapping[str, SegmentName], load: Load, target: Target) -> Followed:
    """Brings `state` as near to the target as pieces lead, each looked at once and in order.

    `names` are those of the state's lineage and epoch. `load` gives None for a piece that nobody
    can read. RecoveryError when two histories lead on: nobody here knows which one is right.
    """
    return _Walk(state, load, target).through(names)


def in_order(names: Mapping[str, SegmentName]) -> list[str]:
    """Names in the order in which `follow` looks at them; it may leave some out."""
    return sorted(names, key=lambda name: (names[name].revision, -names[name].after, name))


@dataclass(frozen=True, slots=True)
class _Back:
    """How to go back to the moment before a piece."""

    name: str
    rows: Rows
    moment: Moment


@dataclass(slots=True)
class _Walk:
    state: State
    load: Load
    target: Target
    # The newest last, and only as far back as one of the pieces to come begins.
    trail: list[_Back] = field(default_factory=list)
    is_there: bool = False

    def through(self, names: Mapping[str, SegmentName]) -> Followed:
        order = in_order(names)
        taken, missed, others = 0, [0], set[int]()
        self.is_there = self.state.now.revision + 1 == self.target.before
        for name, oldest in zip(
            order, _oldest_to_come([names[each] for each in order]), strict=True
        ):
            self.trail = [back for back in self.trail if back.moment.revision >= oldest]
            says, now = names[name], self.state.now.revision
            if self.is_there or says.revision <= now:
                if self._since(says.after) and (piece := self.load(name)):
                    self._refuse_other(name, piece)
            elif says.after > now:
                if says.after in others:
                    others.add(says.revision)
                else:
                    missed.append(says.revision)
            elif (piece := self.load(name)) is None:
                missed.append(says.revision)
            elif self._take(name, piece):
                taken += 1
            else:
                self._refuse_other(name, piece)
                others.add(says.revision)
        behind = max(missed)
        is_reached = self.is_there or behind <= self.state.now.revision
        return Followed(taken, len(others), 0 if is_reached else behind, self.is_there)

    def _take(self, name: str, piece: ChangeSegment) -> bool:
        """Goes on by a piece, of the last one only as far as is wanted; False, and nothing is
        changed, when it does not fit."""
        state, now = self.state, self.state.now
        steps = [step for step in piece.steps if step.revision > now.revision]
        back = state.move(_rows_of(steps), _end_of(piece))
        if not state.fits(piece):
            state.move(*back)
            return False
        if not self.target.has(piece.head.revision, piece.time_ms):
            state.move(*back)
            steps = [step for step in steps if self.target.has(step.revision, step.time_ms)]
            back = state.move(_rows_of(steps), self._moment(piece, steps))
            self.is_there = True
        self.is_there |= self.state.now.revision + 1 == self.target.before
        self.trail.append(_Back(name, *back))
        return True

    def _moment(self, piece: ChangeSegment, steps: Sequence[RevisionChanges]) -> Moment:
        """That of the target, which is within a piece: these of its steps are wanted."""
        now, end = self.state.now, _end_of(piece)
        revision, time_ms = max([step[:2] for step in steps], default=(now.revision, now.time_ms))
        if self.target.before is not None:  # those that changed no row have no step
            revision = min(self.target.before - 1, piece.head.revision)
        real_ms = end.real_ms - (end.time_ms - time_ms)
        return replace(end, revision=revision, time_ms=time_ms, real_ms=real_ms)

    def _since(self, revision: int) -> list[_Back]:
        """The way back to the first moment that is not before `revision`, none when that is now."""
        return [back for back in self.trail if back.moment.revision >= revision]

    def _refuse_other(self, name: str, piece: ChangeSegment) -> None:
        """RecoveryError when a piece that does not lead on from here leads from an earlier moment
        to another state than this one."""
        state, way = self.state, self._since(piece.head.after)
        if not way:
            return
        here, prints = state.now, state.fingerprints()
        again = [state.move(back.rows, back.moment) for back in reversed(way)]
        start = state.now
        steps = [step for step in piece.steps if step.revision > start.revision]
        back = state.move(_rows_of(steps), _end_of(piece))
        leads_on = state.fits(piece)
        state.move(*back)
        if leads_on:
            steps = [
                step
                for step in steps
                if (
                    self.target.has(step.revision, step.time_ms)
                    if self.is_there
                    else step.revision <= here.revision
                )
            ]
            back = state.move(_rows_of(steps), here)
            leads_on = state.fingerprints() != prints
            state.move(*back)
        for redo in reversed(again):
            state.move(*redo)
        if leads_on:
            raise RecoveryError(
                f"two histories go on after revision {start.revision}: {way[0].name} and {name}",
                hint="a copy of the cluster wrote one of them. Up to there: --before "
                f"{start.revision + 1:d}; for more, take the file of the copy away",
            )


def _end_of(piece: ChangeSegment) -> Moment:
    return Moment(
        piece.head.revision, piece.time_ms, piece.real_ms, piece.versions, piece.audit_head
    )


def _rows_of(steps: Iterable[RevisionChanges]) -> Rows:
    """What these steps leave of each row that they change."""
    return {(kind, key): row for step in steps for kind, key, row in step.changes}


def _oldest_to_come(order: Sequence[SegmentName]) -> list[int]:
    """For each piece the lowest revision at which it or a later one begins."""
    return list(accumulate((says.after for says in reversed(order)), min))[::-1]
