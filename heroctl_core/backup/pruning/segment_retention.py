"""Find and delete the change segments that a destination no longer needs.

Point-in-time recovery starts from the last snapshot before the target. All segments after the base
snapshot are therefore kept, however old they are. The base is the newest verified snapshot from
before the recovery window, and `retention` chooses it.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass
from itertools import takewhile
from typing import TYPE_CHECKING, Final

from ...base.cancellation import inherit_cancellation, raise_if_cancelled
from ...base.clock import rfc3339
from ...base.thread_pool import DaemonThreadPool
from ...catalogue.records.backup_records import RetentionHold
from ...values.timeline_ids import parse_timeline_id
from ..naming.names import (
    parse_archive_name,
    parse_segment_name,
    parse_skip_marker,
    segment_listing_marker,
    strip_version,
)
from ..naming.ownership import SegmentOwnership
from ..storage.base import BackupStorage, ListedObject

if TYPE_CHECKING:
    from ...responses.backups import SegmentPlanJson

DELETE_THREADS: Final = 8
DELETE_BUDGET_S: Final = 10.0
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


def delete_within_time_limit(
    storage: BackupStorage, names: deque[str], seconds: float = DELETE_BUDGET_S
) -> int:
    """Delete objects from the front of `names` for up to `seconds`, and return the count.

    There are thousands of segments a day, so several are deleted in parallel. The time limit keeps
    a new snapshot from waiting, and the caller continues with the rest later. Deleted names are
    removed from `names`. If StorageError is raised, the remaining names stay in it.
    """
    deadline_s = time.monotonic() + seconds
    deleted: list[str] = []
    errors: list[Exception] = []

    def delete_until_deadline() -> None:
        while not errors and time.monotonic() < deadline_s:
            raise_if_cancelled()
            try:
                name = names.popleft()
            except IndexError:
                return
            try:
                storage.delete(name)
            except Exception as error:  # noqa: BLE001 – re-raised below in the calling thread
                names.appendleft(name)
                errors.append(error)
            else:
                deleted.append(name)

    delete = inherit_cancellation(delete_until_deadline)
    with DaemonThreadPool(DELETE_THREADS, "heroctl-prune") as pool:
        for worker in [pool.submit(delete) for _ in range(DELETE_THREADS)]:
            worker.result()
    if errors:
        raise errors[0]
    return len(deleted)
