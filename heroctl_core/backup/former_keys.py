"""Find out how long stored change segments need a former backup key. Rewrapping skips them."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from .. import limits
from ..base.clock import rfc3339
from ..base.formatting import counted
from ..errors import ArchiveError, ObjectMissing
from ..snapshot.change_segment import read_key_ids
from .names import NamedArchive, names_up_to, parse_name, parse_piece_name
from .retention import DAY_MS
from .storage.base import Storage

_ATTEMPTS: Final = 8  # listed objects that are tried before giving up, since some may be damaged


@dataclass(frozen=True, slots=True)
class FormerKeyUse:
    """Change segments that only `key_ids` open. `replaced_ms` is the time of the first snapshot
    after them, or None if there is none yet."""

    key_ids: tuple[str, ...]
    replaced_ms: int | None

    def describe(self, keep_days: int) -> str:
        """Say how long the key is needed if point-in-time recovery reaches back `keep_days`."""
        key = f"the former key {' or '.join(self.key_ids)}"
        if self.replaced_ms is None:
            return (
                f"the newest changes need {key}: run heroctl backup run, then keep that key for "
                f"{counted(keep_days, 'more day')}"
            )
        until = rfc3339(self.replaced_ms + keep_days * DAY_MS)
        return f"changes before {rfc3339(self.replaced_ms)} need {key}: keep it until {until}"


def find_former_key_use(
    snapshots: Storage,
    segments: Storage,
    is_ours: Callable[[NamedArchive], bool],
    key_ids: Sequence[str],
) -> FormerKeyUse | None:
    """Return which segments the first of `key_ids`, the current key, does not open.

    A key change triggers a snapshot, so it is enough to bisect over the snapshots and read the
    first segment after each. Without a key change, this reads only the oldest segment.

    Raises:
        StorageError: The destination refused a request or did not answer.
    """
    parsed = (parse_name(listed.name) for listed in snapshots.list())
    ours = sorted((a for a in parsed if a and is_ours(a)), key=lambda a: a.created_ms)
    if not ours:
        return None
    cluster_id = ours[-1].cluster_id
    ours = sorted((a for a in ours if a.cluster_id == cluster_id), key=lambda a: a.revision)

    def find_former(revision: int) -> tuple[str, ...]:
        used = _read_next_key_ids(segments, cluster_id, revision)
        return () if key_ids[0] in used else tuple(each for each in used if each not in key_ids)

    if not (former := find_former(0)):
        return None
    first = bisect_left(ours, True, key=lambda archive: not find_former(archive.revision))
    return FormerKeyUse(former, ours[first].created_ms if first < len(ours) else None)


def _read_next_key_ids(segments: Storage, cluster_id: str, revision: int) -> tuple[str, ...]:
    """Return the keys of the first readable segment above `revision`, or () if there is none."""
    for listed in islice(segments.list(names_up_to(cluster_id, revision)), _ATTEMPTS):
        name = parse_piece_name(listed.name)
        if name is not None and name.cluster_id == cluster_id:
            try:
                return read_key_ids(segments.read_start(listed.name, limits.ARCHIVE_JSON_BYTES))
            except (ArchiveError, ObjectMissing):
                continue
    return ()
