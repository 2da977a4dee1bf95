"""Interpret what only earlier releases left in a destination. This module does no I/O.

- Releases up to 0.6.0 kept the cluster id in a restore under another name, so two clusters may
  share an id. A snapshot's name has both the cluster's name and its id. A change segment's name has
  only the id, so where the id is shared, a segment belongs to the owner of its timeline's
  snapshots. Such a cluster may also have records of the other one's snapshots.
- The snapshots of 0.5.0 have no `replaces` field, so timelines.py uses the newest one that has it.
"""

from __future__ import annotations

from dataclasses import dataclass

from ...values.timeline_ids import format_timeline_id, shorten_id
from .names import SegmentName


@dataclass(frozen=True, slots=True)
class SegmentOwnership:
    """What the stored snapshots show about the owner of change segments.

    Attributes:
        other_ids: The cluster ids in the snapshots of clusters with other names.
        own_timelines: The timelines that are known to belong to this cluster.
    """

    other_ids: frozenset[str] = frozenset()
    own_timelines: frozenset[str] = frozenset()

    def owns(self, segment: SegmentName) -> bool:
        """Return whether a segment with this cluster's id belongs to this cluster."""
        timeline = format_timeline_id(segment.cluster_id, segment.generation, segment.restore_id)
        return self.owns_timeline(timeline)

    def owns_timeline(self, timeline: str) -> bool:
        """Return whether a timeline with this cluster's id belongs to this cluster."""
        return shorten_id(timeline) not in self.other_ids or timeline in self.own_timelines
