"""Choose the snapshots that a start reads after a final sign. This module does no I/O.

Each deploy onto an empty disk leaves a generation, and a destination may retain hundreds. A final
sign names the exact state to continue, so the start does not have to compare them all. The running
node reads the others afterwards, and raises `timeline_conflict` if one of them has gained writes.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from ..naming.names import ArchiveName

_RECENT_GENERATIONS: Final = 2


def find_first_recent_generation(snapshots: Collection[ArchiveName]) -> int:
    """Return the lowest generation that must be read, or 0 if all must be.

    That includes the two highest generations, and any that has stored a snapshot since they began.
    """
    if len({name.cluster_id for name in snapshots}) != 1:
        return 0  # Only an older manifest may say which cluster has replaced the other.
    highest = sorted({name.generation for name in snapshots})[-_RECENT_GENERATIONS:]
    began_ms = min(name.created_ms for name in snapshots if name.generation in highest)
    return min(name.generation for name in snapshots if name.created_ms >= began_ms)
