"""The record of a collision: a stored state of the cluster's own timeline that it does not have.

A collision counts while its destination is configured, and until the epoch in which it was found
ends. Every restore starts a new epoch, and so does `--accept-older`. See
backup/conflicts/collisions.py for the detection.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from ...base.deferred import dataclass
from ...base.formatting import shell_quote
from ...errors import StorageError
from ...raft.interface import Replicator
from .backup_store import Backups
from .declarations import COLLISIONS
from .record_types import CollisionRecord

# --dest excludes the snapshots that the rolled-back node has made in its own directory.
RESTORE_COMMAND: Final = "heroctl snapshot restore --latest --online --dest {}"
ACCEPT_COMMAND: Final = "heroctl backup run --accept-older"


@dataclass(frozen=True, slots=True)
class Collision:
    """A state that `destination` received at `stored_ms`, and that `text` describes."""

    destination: str
    text: str
    stored_ms: int

    def build_error(self) -> StorageError:
        """Build the error of a refused run or upload. It is short enough for a backup record."""
        restore = RESTORE_COMMAND.format(shell_quote(self.destination))
        return StorageError(
            "the cluster was rolled back or cloned, and lacks writes that are in its backups",
            hint=f"restore them: {restore}; or give them up: {ACCEPT_COMMAND}",
        )


def read_collision(
    replicator: Replicator, backups: Backups, destinations: Iterable[str]
) -> Collision | None:
    """Return the current collision with the most recently stored state, or None. Never blocks."""
    collisions = [
        Collision(name, record["text"], record["stored_ms"])
        for name in destinations
        if (record := COLLISIONS[name].read(backups)) is not None
        and record.get("epoch") == replicator.machine.epoch
        and record.get("restore_id") == replicator.status().lineage[-1].restore_id
    ]
    return max(collisions, key=lambda collision: collision.stored_ms, default=None)


def record_collision(backups: Backups, collision: Collision, restore_id: str, epoch: int) -> None:
    """Record a collision that was found in the given timeline and epoch, and wait for a quorum."""
    record: CollisionRecord = {
        "text": collision.text,
        "stored_ms": collision.stored_ms,
        "restore_id": restore_id,
        "epoch": epoch,
    }
    COLLISIONS[collision.destination].write(backups, record)
