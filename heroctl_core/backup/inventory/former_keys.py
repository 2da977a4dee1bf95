"""Find out how long stored change segments need a former backup key. Rewrapping skips them."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from ... import limits
from ...base.clock import DAY_MS, rfc3339
from ...base.formatting import format_count
from ...errors import ArchiveError, ObjectMissing
from ...snapshot.change_segment import read_key_ids
from ..naming.names import (
    ArchiveName,
    parse_archive_name,
    parse_segment_name,
    segment_listing_marker,
)
from ..storage.base import BackupStorage

# The number of listed objects to try before giving up, since some may be damaged.
_ATTEMPTS: Final = 8


@dataclass(frozen=True, slots=True)
class FormerKeyUse:
    """The former keys that stored change segments still need.

    `replaced_ms` is the time of the first snapshot after those segments, or None if there is none
    yet.
    """

    key_ids: tuple[str, ...]
    replaced_ms: int | None

    def describe(self, keep_days: int) -> str:
        """Describe how long the key is needed for a recovery window of `keep_days`."""
        key = f"the former key {' or '.join(self.key_ids)}"
        if self.replaced_ms is None:
            return (
                f"the newest changes need {key}: run heroctl backup run, then keep that key for "
                f"{format_count(keep_days, 'more day')}"
            )
        until = rfc3339(self.replaced_ms + keep_days * DAY_MS)
        return f"changes before {rfc3339(self.replaced_ms)} need {key}: keep it until {until}"


def find_former_key_uses(
    snapshots: BackupStorage,
    segments: BackupStorage,
    is_ours: Callable[[ArchiveName], bool],
    key_ids: Sequence[str],
) -> list[FormerKeyUse]:
    """Return each former key that segments need, oldest first. `key_ids[0]` is the current key.

    A key change triggers a snapshot, so it is enough to bisect over the snapshots and read the
    first segment after each. Without a key change, this reads only the oldest segment.

    Raises:
        StorageError: The destination denied a request or did not respond.
    """
    parsed = [a for listed in snapshots.list() if (a := parse_archive_name(listed.name))]
    own_snapshots = sorted(filter(is_ours, parsed), key=lambda a: a.created_ms)
    if not own_snapshots:
        return []
    cluster_id = own_snapshots[-1].cluster_id
    own_snapshots = sorted(
        (a for a in own_snapshots if a.cluster_id == cluster_id), key=lambda a: a.revision
    )
    # If a copy shares the id, only the segments that continue an own snapshot count.
    is_shared = any(a.cluster_id == cluster_id and not is_ours(a) for a in parsed)
    generations = {a.generation for a in own_snapshots} if is_shared else None
    first_revision = own_snapshots[0].revision if is_shared else 0

    def find_former_key_ids_after_revision(revision: int) -> tuple[str, ...]:
        start = max(revision, first_revision)
        used = _read_key_ids_of_next_segment(segments, cluster_id, start, generations)
        return () if key_ids[0] in used else tuple(key for key in used if key not in key_ids)

    def find_first_snapshot_after_key_change(former: tuple[str, ...], start: int) -> int:
        return bisect_left(
            own_snapshots,
            True,
            start,
            key=lambda a: find_former_key_ids_after_revision(a.revision) != former,
        )

    uses = list[FormerKeyUse]()
    former = find_former_key_ids_after_revision(0)
    index = -1
    while former:
        index = find_first_snapshot_after_key_change(former, index + 1)
        if index == len(own_snapshots):
            return [*uses, FormerKeyUse(former, None)]
        uses.append(FormerKeyUse(former, own_snapshots[index].created_ms))
        former = find_former_key_ids_after_revision(own_snapshots[index].revision)
    return uses


def _read_key_ids_of_next_segment(
    segments: BackupStorage, cluster_id: str, revision: int, generations: set[int] | None
) -> tuple[str, ...]:
    """Return the keys of the first readable segment above `revision`, or () if there is none."""
    for listed in islice(segments.list(segment_listing_marker(cluster_id, revision)), _ATTEMPTS):
        name = parse_segment_name(listed.name)
        if name is not None and name.cluster_id == cluster_id:
            if generations is not None and name.generation not in generations:
                continue
            try:
                return read_key_ids(segments.read_start(listed.name, limits.ARCHIVE_JSON_BYTES))
            except (ArchiveError, ObjectMissing):
                continue
    return ()
