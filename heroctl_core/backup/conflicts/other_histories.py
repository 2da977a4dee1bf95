"""Tell retention and self-repair whether the backups hold writes that the cluster is missing.

Deleting or replacing a backup could then destroy the only copy of those writes. The answer comes
from the leader's records of collisions, missed writes and timeline conflicts, which the package
docstring defines.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ...raft.interface import Replicator
from ...services.backup_records.backup_records import LOCAL_PREFIX
from ...services.backup_records.backup_store import Backups
from ...services.backup_records.collisions import read_collision
from ...services.backup_records.declarations import CONFLICT, MISSED_WRITES

TIMELINES_CONFLICT: Final = "timelines of this cluster conflict"


def describe_other_history(
    replicator: Replicator, backups: Backups, location: str, destinations: Iterable[str]
) -> str | None:
    """Return why retention and self-repair must stop at `location`, or None. Never blocks."""
    if (collision := read_collision(replicator, backups, destinations)) is not None:
        return f"{collision.destination}: {collision.text}"
    # Missed writes and timeline conflicts do not stop new snapshots. A node must therefore keep
    # deleting old snapshots from its own directory, or they would fill the disk that the Raft log
    # needs.
    if location.startswith(LOCAL_PREFIX):
        return None
    missed = MISSED_WRITES.read(backups)
    if missed is not None and missed.describe():
        return missed.describe()
    conflict = CONFLICT.read(backups)
    if conflict is not None and conflict.get("holds_retention"):
        return TIMELINES_CONFLICT
    return None
