"""Decide for how long a node marks its sign of life as that of an unfinished start.

A sole node (one without peers or other members) that has started empty has nothing that its backups
do not have. Its sign says so, and an empty successor may then replace it without an operator. The
mark ends with the first snapshot, before which no write is answered. `recovery/automatic/rules.py`
has the successor's rules.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from ...recovery.automatic.sign_of_life import NEW_CLUSTER
from ...services.backup_records.declarations import MISSED_WRITES
from ...services.backup_records.last_loss import read_last_loss

if TYPE_CHECKING:
    from ...raft.runtime import Runtime


class StartMark:
    """The source of `SignOfLife.starting_from` for one process. Thread-safe."""

    def __init__(self, runtime: Runtime) -> None:
        """Prepare the mark. Call this before the engine starts."""
        self._runtime = runtime
        # A disk with data may have writes that an earlier process has acknowledged.
        self._has_ended = runtime.header is not None

    @property
    def is_active(self) -> bool:
        """Whether the node has started empty, and has not stored a snapshot yet."""
        return not self._has_ended

    def end(self) -> None:
        """Leave the mark out of all further signs."""
        self._has_ended = True

    def read_revision(self) -> int | None:
        """Return the revision with which a sole node marks its sign now, or None for no mark."""
        if not self.is_active:
            return None
        if len(self._runtime.status().lineage) == 1:
            return NEW_CLUSTER
        machine = self._runtime.machine
        restore = MISSED_WRITES.read_state(machine)
        # Only an operator may undo an operator's restore.
        is_automatic = read_last_loss(machine) is not None
        return restore.restored if restore is not None and is_automatic else None
