"""Decide which ancestors a restored generation keeps in its lineage. This module does no I/O.

Every snapshot and change segment contains the lineage, and readers accept at most 10,000 entries.
A standalone node that is deployed onto empty disks would reach that limit, so it forgets ancestors.

A node with peers must keep them all, because it recognizes a returning member by its lineage. An
ancestor with a snapshot must stay too, or retention would take that snapshot for a rival's.
"""

from __future__ import annotations

from collections.abc import Container
from typing import Final

from ...values.timeline_ids import Lineage

RECENT_ANCESTORS: Final = 20


def shorten_lineage(ancestors: Lineage, with_snapshots: Container[int] | None) -> Lineage:
    """Return the recent ancestors, and the older ones whose generation is in `with_snapshots`.

    If `with_snapshots` is None, a destination could not be listed, and every ancestor is kept.
    """
    if with_snapshots is None:
        return ancestors
    older = ancestors[:-RECENT_ANCESTORS]
    kept = ((number, restore_id) for number, restore_id in older if number in with_snapshots)
    return (*kept, *ancestors[-RECENT_ANCESTORS:])
