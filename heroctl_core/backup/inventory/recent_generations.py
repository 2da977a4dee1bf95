"""Choose the snapshots that a closing node reads, or a start after a final sign. No I/O.

Each deploy onto an empty disk leaves a generation, and a destination may retain hundreds. A final
sign names the exact state to continue, so the start does not have to compare them all. The running
node reads the others afterwards, and raises `timeline_conflict` if one of them has gained writes.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from itertools import groupby, pairwise
from typing import Final

from ..naming.names import ArchiveName

_RECENT_GENERATIONS: Final = 2
_NEWEST_PER_GENERATION: Final = 15


def find_first_recent_generation(snapshots: Collection[ArchiveName]) -> int:
    """Return the lowest generation that must be read, or 0 if all must be.

    That includes the two highest generations, and any that has stored a snapshot since they began.
    """
    if len({name.cluster_id for name in snapshots}) != 1:
        return 0  # Only an older manifest may say which cluster has replaced the other.
    highest = sorted({name.generation for name in snapshots})[-_RECENT_GENERATIONS:]
    began_ms = min(name.created_ms for name in snapshots if name.generation in highest)
    return min(name.generation for name in snapshots if name.created_ms >= began_ms)


def sample_generations(snapshots: Mapping[str, ArchiveName]) -> list[str]:
    """Return the first and the newest snapshots of each generation, which show its whole span.

    Dates that contradict the revisions come from a second history or a wrong clock, and only the
    manifests show which. The result then has all snapshots, as it does for several cluster ids.
    """
    by_state = sorted(snapshots, key=lambda key: (snapshots[key].state, snapshots[key].created_ms))
    for older, newer in pairwise(snapshots[name] for name in by_state):
        if older.created_ms > newer.created_ms or older.cluster_id != newer.cluster_id:
            return by_state
    sample = []
    for _, (first, *later) in groupby(by_state, key=lambda name: snapshots[name].generation):
        sample += [first, *later[-_NEWEST_PER_GENERATION:]]
    return sample
