"""Check that a directory destination is the same directory on every node.

If each node has its own directory at that path, every upload succeeds, but the backups are spread
over whichever nodes were leader. So each node records whether it sees the newest snapshot.
"""

from __future__ import annotations

from collections.abc import Sequence

from ..errors import StorageError
from ..raft.interface import Replicator
from ..services.backup_records.backup_records import CopyState
from ..services.backup_records.backup_store import Backups
from ..services.backup_records.declarations import VISIBILITY
from .destination_doctor import Finding, Level, ok_finding
from .storage.base import BackupStorage


def can_see_newest_snapshot(backups: Backups, storage: BackupStorage) -> bool | None:
    """Return whether this node finds the newest recorded snapshot, or None if there is none."""
    for archive in backups.archives():
        copy = archive.copies.get(storage.name)
        if copy is not None and copy.state in (CopyState.OK, CopyState.MISSING):
            try:
                storage.head(archive.name)
            except StorageError:
                return False
            return True
    return None


def publish_visibility(
    replicator: Replicator, backups: Backups, storage: BackupStorage, node: str
) -> None:
    """Record what this node sees, if there are other nodes and the result has changed."""
    status = replicator.status()
    if len(status.members) < 2 or status.leader_id is None:
        return
    record = VISIBILITY[f"{storage.name}/{node}"]
    sees = can_see_newest_snapshot(backups, storage)
    if sees is not None and record.read(backups) != {"sees": sees}:
        record.write(backups, {"sees": sees})


def check_visibility(
    backups: Backups, storage: BackupStorage, node: str, members: Sequence[str]
) -> list[Finding]:
    """Report which `members` see the newest snapshot: `node` as of now, the others as recorded."""
    sees_here = can_see_newest_snapshot(backups, storage)
    if sees_here is None or len(members) < 2:
        return []
    records = {name: VISIBILITY[f"{storage.name}/{name}"].read(backups) for name in members}
    sees = {name: record and record["sees"] for name, record in records.items()} | {node: sees_here}
    if not_seeing := sorted(name for name in sees if sees[name] is False):
        text = f"the newest snapshot is not in this directory on {', '.join(not_seeing)}"
        action = "mount the same directory on every node, or each leader stores backups elsewhere"
        return [Finding(Level.WARN, storage.name, text, action)]
    if unreported := sorted(name for name in sees if sees[name] is None):
        text = f"this node sees the newest snapshot; no report yet from {', '.join(unreported)}"
        return [ok_finding(storage.name, text)]
    return [ok_finding(storage.name, "every node sees the newest snapshot")]
