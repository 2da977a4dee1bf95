"""Decide which change segments a destination no longer needs. This module does no I/O.

Point-in-time recovery starts from the last snapshot before the target. All segments after the base
snapshot are therefore kept, however old they are. The base is the newest verified snapshot from
before the recovery window, and `retention` chooses it.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from itertools import takewhile
from typing import TYPE_CHECKING, Final

from ...base.clock import rfc3339
from ...services.backup_records.backup_records import RetentionHold
from ...values.timeline_ids import parse_timeline_id
from ..naming.names import (
    parse_archive_name,
    parse_segment_name,
    parse_skip_marker,
    segment_listing_marker,
    strip_version,
)
from ..naming.old_buckets import SegmentOwnership
from ..storage.base import ListedObject

if TYPE_CHECKING:
    from ...responses.backups import SegmentPlanJson

_SOLE_OWNER: Final = SegmentOwnership()


@dataclass(frozen=True, slots=True)
class SegmentPrunePlan:
    """The change segments to delete at one destination.

    `deletes` lists their names, oldest first. There may be tens of thousands, so they share one
    `reason`. `base` is the snapshot that contains their changes.
    """

    deletes: tuple[str, ...]
    reason: str
    base: str | None = None

    def to_json(self) -> SegmentPlanJson:
        """Serialize the plan for the API and the command line."""
        return {"delete": len(self.deletes), "reason": self.reason, "base": self.base}


def plan_segment_deletion(
    listed: Iterable[ListedObject],
    base: str,
    since_ms: int,
    cluster_id: str,
    hold: RetentionHold | None = None,
    ownership: SegmentOwnership = _SOLE_OWNER,
    skip_markers: Iterable[ListedObject] = (),
) -> SegmentPrunePlan:
    """Plan the deletion of the segments, or segment versions, that the snapshot `base` covers.

    `listed` is in name order and is consumed only as far as needed. Segments stored after
    `since_ms` are always kept, because a cluster that was rolled back uploads old revisions. So are
    the segments that `hold` covers, and those of another cluster with the same id: a staging
    cluster that was seeded from production must not delete production's. The `skip_markers` expire
    by the same rules, after the segments.
    """
    parsed_base = parse_archive_name(base)
    assert parsed_base is not None, base
    first = segment_listing_marker(cluster_id)
    last = segment_listing_marker(cluster_id, parsed_base.revision)
    names = []
    for entry in takewhile(lambda entry: entry.name < last, listed):
        if entry.name <= first or entry.modified_ms > since_ms:
            continue
        segment = parse_segment_name(strip_version(entry.name))
        if (
            segment is not None
            and ownership.owns(segment)
            and segment.generation <= parsed_base.generation
            and not (hold and hold.covers(segment.generation, segment.revision))
        ):
            names.append(entry.name)
    for entry in skip_markers:
        marker = parse_skip_marker(entry.name)
        if marker is None or entry.modified_ms > since_ms:
            continue
        timeline = parse_timeline_id(marker.timeline)
        if (
            timeline.cluster_id == parsed_base.cluster_id
            and ownership.owns_timeline(marker.timeline)
            and timeline.generation <= parsed_base.generation
            and marker.revision < parsed_base.revision
            and not (hold and hold.covers(timeline.generation, marker.revision))
        ):
            names.append(entry.name)
    relation = "contains their changes" if names else "covers no stored change segments"
    return SegmentPrunePlan(
        tuple(names), f"the backup from {rfc3339(parsed_base.created_ms)} {relation}", base
    )
