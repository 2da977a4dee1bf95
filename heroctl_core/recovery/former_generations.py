"""Detect from the backups that a generation from before a restore is still running."""

from __future__ import annotations

from datetime import datetime
from pathlib import Path
from typing import Final

from ..base.clock import rfc3339
from ..errors import RecoveryError
from ..raft.datadir.header import Header
from ..raft.datadir.identity import read_json, write_json
from .facts import StoredEnds

_SEEN_FILE: Final = "stored.json"


def write_seen_revisions(generation_dir: Path, stored: StoredEnds) -> None:
    """Record the highest revision of each timeline that the destinations had at the restore."""
    ends = sorted(stored.ends, key=lambda end: end.revision)
    if seen := {end.timeline: end.revision for end in ends if end.timeline}:
        write_json(generation_dir / _SEEN_FILE, seen)


def check_no_backups_since_restore(
    header: Header, generation_dir: Path, stored: StoredEnds
) -> None:
    """Raise RecoveryError if an earlier generation has stored a backup since the restore.

    A backup that the restore already saw does not count, whatever its time, because the old
    cluster's clock may have been ahead.
    """
    path = generation_dir / _SEEN_FILE
    seen = read_json(path) if path.exists() else {}
    # The header's time is rounded down to a whole second.
    restored_ms = int(datetime.fromisoformat(header.created_at).timestamp() + 1) * 1000
    later = [
        end
        for end in stored.ends
        if end.timeline.startswith(f"{header.cluster_id[:12]}-")
        and end.generation < header.lineage[-1].number
        and end.revision > seen.get(end.timeline, -1)
        and end.time_ms >= restored_ms
    ]
    if later:
        end = max(later)
        raise RecoveryError(
            f"the previous cluster was not destroyed: generation {end.generation} stored revision "
            f"{end.revision} at {end.destination} at {rfc3339(end.time_ms)}, after the restore at "
            f"{header.created_at}",
            hint="keep using that cluster and discard this one; or stop both, and restore again "
            "to include its last writes: heroctl snapshot restore --latest",
        )
