"""List a destination's newest snapshot and the change segments after it, without reading them."""

from __future__ import annotations

import sys
from dataclasses import dataclass

from ..catalog import Location
from ..findings import ObservedContents, find_gaps
from ..names import parse_archive_name, parse_segment_name, segment_listing_marker
from ..position import ClusterPosition
from ..segments import get_segment_timeline


@dataclass(frozen=True, slots=True)
class NewestBackups:
    """The result of a listing.

    Attributes:
        revision: The revision that the newest snapshot and the segments after it reach, or 0.
        contents: The listed objects. Empty ones are damaged, and the others are unchecked.
    """

    revision: int
    contents: ObservedContents


def list_newest_backups(location: Location, position: ClusterPosition) -> NewestBackups:
    """List what a restore of the running cluster's latest state would read from `location`.

    Raises:
        StorageError: A listing failed.
    """
    cluster_id, timeline = position.cluster_id, position.ancestry[-1]
    listed = [*location.snapshots.list()]
    snapshots = [
        name.revision
        for entry in listed
        if entry.size_bytes
        and (name := parse_archive_name(entry.name))
        and cluster_id.startswith(name.cluster_id)
        and name.generation == position.lineage[-1][0]
    ]
    base = revision = max(snapshots, default=0)
    if snapshots and location.segments is not None:
        listed += location.segments.list(segment_listing_marker(cluster_id, base))
        segments = [
            segment
            for entry in listed
            if entry.size_bytes
            and (segment := parse_segment_name(entry.name))
            and get_segment_timeline(segment) == timeline
        ]
        end = max([base, *(segment.revision for segment in segments)])
        revision = next((after for after, _ in find_gaps(segments, base, end)), end)
    contents = ObservedContents(
        damaged={entry.name for entry in listed if not entry.size_bytes},
        unchecked={entry.name for entry in listed if entry.size_bytes},
        is_complete=True,
        # Segments that were not listed must not look lost.
        expired={timeline: base if snapshots else sys.maxsize},
    )
    return NewestBackups(revision, contents)
