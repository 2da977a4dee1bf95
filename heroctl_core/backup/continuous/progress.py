"""Which piece a destination gets next, and when only a snapshot helps. Pure.

A destination has a chain: a snapshot, and all changes from then on. Where some of these are lost –
memory and spool are bounded, a restore replaces the state – later pieces are sent all the same, and
a snapshot of a later state makes a chain of them.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from functools import reduce
from itertools import takewhile
from typing import Final

from ...catalogue.backup_records import Archive, CopyState, Run, RunState, Sent
from ..scheduling import retry_after_ms

ASKED_BY: Final = "continuous backup"  # who wants a snapshot, as people see it


@dataclass(frozen=True, slots=True)
class Spooled:
    """A piece on this node's disk: what came above the revision `after`, up to `revision`. Times
    are the state's: of its first change, and of its end."""

    name: str  # of its object
    after: int
    revision: int
    first_ms: int
    time_ms: int
    size_bytes: int


def next_piece(sent: Sent, pieces: Iterable[Spooled]) -> Spooled | None:
    """The piece that a destination gets after what it has; `pieces` ascend."""
    return next((piece for piece in pieces if piece.revision > sent.revision), None)


def with_piece(sent: Sent, piece: Spooled) -> Sent:
    """What the destination has once it has that piece, too."""
    if piece.revision <= sent.revision:
        return sent
    after = sent.after if piece.after <= sent.revision else piece.after
    return Sent(after, piece.revision, piece.time_ms)


def reach(sent: Sent, pieces: Iterable[Spooled]) -> int:
    """Up to which revision these pieces leave nothing out for a destination."""
    revision = sent.revision
    for piece in pieces:
        if piece.after <= revision:
            revision = max(revision, piece.revision)
    return revision


def begins_after(sent: Sent, pieces: Iterable[Spooled], cut: int) -> int:
    """The revision from which on the destination needs a snapshot to make a state of all that it
    will get: `pieces`, and what comes above `cut`."""
    sent = reduce(with_piece, pieces, sent)
    return sent.after if cut <= sent.revision else cut


def newest_at(destination: str, archives: Iterable[Archive], generation: int) -> Archive | None:
    """The newest snapshot of that generation there; `archives` has the newest first."""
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
    destination: str, after: int, archives: Iterable[Archive], generation: int
) -> bool:
    """Whether no snapshot of the revision `after` or later is there, nor on its way. One that was
    refused there has an alert of its own, and the next would be refused as well."""
    return not any(
        archive.generation == generation
        and archive.revision >= after
        and (copy := archive.copies.get(destination)) is not None
        and copy.state is not CopyState.MISSING
        for archive in archives
    )


def may_ask(runs: Sequence[Run], now_ms: int) -> bool:
    """Whether a run can be asked for now; `runs` has the newest first. The schedule begins the
    first one of a cluster, and tries again what failed of its own."""
    if not runs or runs[0].state in (RunState.REQUESTED, RunState.RUNNING):
        return False
    last = runs[0]
    if last.by != ASKED_BY:
        return last.by_hand or last.state is RunState.DONE
    failed = takewhile(lambda run: run.by == ASKED_BY and run.state is not RunState.DONE, runs)
    wait_ms = retry_after_ms(max(1, len([*failed])))
    return abs(now_ms - (last.ended_ms or last.started_ms)) >= wait_ms
