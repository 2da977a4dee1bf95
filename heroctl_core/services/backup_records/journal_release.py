"""Release uploaded changes from the journal while a node replays its log or first catches up.

Such a node applies weeks of changes before the segment writer's thread can release any, and the
engine thread's malloc arena would keep their memory for good.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from ...raft.interface import Replicator
from ...state.journal import Journal
from .declarations import CHANGES


def open_journal(replicator: Replicator, destinations: Sequence[str]) -> Journal:
    """Return the journal, creating it if needed. Only the thread that applies commands may."""
    journal = replicator.machine.ensure_journal()
    journal.find_uploaded = partial(_find_uploaded_revision, replicator, destinations)
    return journal


def _find_uploaded_revision(replicator: Replicator, destinations: Sequence[str]) -> int:
    machine = replicator.machine
    # The snapshot of a restored state takes its time from the first change that follows it.
    if not machine.is_incomplete or machine.restored is not None:
        return 0
    try:
        records = [CHANGES[name].read_state(machine) for name in destinations]
        return min((int(record.revision) if record else 0 for record in records), default=0)
    except (KeyError, TypeError, ValueError, OverflowError):
        return 0  # A malformed record must not stop the engine.
