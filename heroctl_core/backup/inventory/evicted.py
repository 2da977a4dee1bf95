"""Account for stored snapshots that are older than all backup records. This module does no I/O.

A frequent schedule takes more snapshots within the recovery window than the cluster keeps records
of. Retention and self-repair still need the older ones, so they take them from a listing.

Damage to such a snapshot is therefore found, but its disappearance is not.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence

from ... import limits
from ...services.backup_records.backup_records import Archive, Copy, CopyState, Run
from ..naming.names import parse_archive_name


def infer_evicted_records(
    destination: str, sizes: Mapping[str, int], archives: Iterable[Archive], runs: Sequence[Run]
) -> Iterator[Archive]:
    """Yield a record for each listed snapshot whose own record was evicted.

    `sizes` is the listing of `destination`, and `runs` is newest first. The cluster id and the
    digest are as short as in the name. Like a recorded copy, this one counts as good until
    verification finds otherwise.
    """
    if len(runs) >= limits.BACKUP_RECORDS:
        yield from infer_records_before(runs[-1].started_ms, destination, sizes, archives)


def has_verdict(archive: Archive, destination: str) -> bool:
    """Check whether a record says more about a destination's copy than its listing does.

    A restored cluster adopts the older snapshots from the listings, and records them as unverified.
    """
    copy = archive.copies.get(destination)
    is_only_listed = copy is None or (copy.state is CopyState.UNVERIFIED and copy.error is None)
    return bool(archive.run) or not is_only_listed


def infer_records_before(
    before_ms: int, destination: str, sizes: Mapping[str, int], archives: Iterable[Archive]
) -> Iterator[Archive]:
    """Yield a record with a good copy for each unrecorded snapshot from before `before_ms`."""
    for name in sorted(sizes.keys() - {archive.name for archive in archives}, reverse=True):
        parsed = parse_archive_name(name)
        if parsed is not None and parsed.created_ms < before_ms:
            yield Archive(
                name,
                parsed.cluster_id,
                parsed.generation,
                parsed.revision,
                parsed.created_ms,
                max(sizes[name], 1),  # An empty object must not match its record.
                parsed.sha256,
                copies={destination: Copy(CopyState.OK, parsed.created_ms, parsed.created_ms)},
            )
