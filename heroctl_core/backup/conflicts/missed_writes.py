"""Find missed writes: backed-up writes of the old cluster that a restore did not see.

For example, the destination with the newest backup was down during the restore. The restore's plan
then did not show those writes as lost, and retention would eventually delete their only copy.

The restore therefore records the revisions that it saw, and the leader compares each destination
with that record as soon as the destination responds. Missed writes raise an alert and stop
retention at the destinations, until an operator restores them or gives them up with
`backup run --accept-older`.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, replace
from functools import partial
from itertools import takewhile
from typing import Final

from ...base.clock import Clock
from ...crypto.keys import BackupKey
from ...errors import PermissionMissing, StorageError
from ...raft.interface import Replicator
from ...services.backup_records.active_leader import is_active_leader
from ...services.backup_records.backup_store import Backups
from ...services.backup_records.declarations import MISSED_WRITES
from ...services.backup_records.record_types import MissedWrites
from ..inventory.authentication import Unproven, authenticate_segment, authenticate_snapshot
from ..inventory.catalog import Location
from ..naming.names import parse_archive_name, parse_segment_name, segment_listing_marker
from ..storage.write_only import WriteOnlyCheck

_RETRY_S: Final = 15.0
# The retry interval for a check that may never succeed: write-only credentials cannot list, and a
# newly created directory will never hold backups from before the restore.
_SLOW_RETRY_S: Final = 3600.0
# A directory without backups from before the restore may be a disk that is not mounted yet. It is
# listed every `_RETRY_S` for this long, and every `_SLOW_RETRY_S` afterwards.
_MOUNT_WAIT_S: Final = 86_400.0

log: Final = logging.getLogger("heroctl.backup")


@dataclass(frozen=True, slots=True)
class _StoredState:
    generation: int
    revision: int
    authenticate: Callable[[Sequence[BackupKey]], object]


def check_destination(
    record: MissedWrites, location: Location, keys: Sequence[BackupKey]
) -> MissedWrites:
    """Look for missed writes at a destination, and return `record` with the result added.

    `record` is returned unchanged if it already has a result for the destination, or if the check
    must be repeated later. Raises StorageError if the destination fails.
    """
    if location.name in record.checked:
        return record
    states = sorted(_list_states(record, location), key=lambda state: -state.revision)
    if location.is_directory and all(state.revision >= record.continued for state in states):
        # The directory has no backup from before the restore, so it may be the mount point of an
        # absent disk. Leave it unchecked, or missed writes on that disk would never be found.
        return record
    missed = (
        state.revision
        for state in states
        if record.is_missed(state.generation, state.revision)
        and state.authenticate(keys) is not Unproven.JUNK
    )
    return replace(record, checked={**record.checked, location.name: next(missed, 0)})


def _list_states(record: MissedWrites, location: Location) -> Iterator[_StoredState]:
    """Yield the state of each stored object that may hold missed writes."""
    for listed in location.snapshots.list():
        name = parse_archive_name(listed.name)
        if name and (name.cluster, name.cluster_id) == (record.cluster_name, record.cluster_id):
            yield _StoredState(
                *name.state, partial(authenticate_snapshot, location.snapshots, listed.name)
            )
    if location.segments is None:
        return
    first = segment_listing_marker(record.cluster_id, record.restored)
    last = segment_listing_marker(record.cluster_id, record.continued)
    # If the old cluster stored no change segments, the credentials may lack the permission to list
    # them. That denial must not fail the check.
    with nullcontext() if record.is_continuous else suppress(PermissionMissing):
        for listed in takewhile(lambda entry: entry.name < last, location.segments.list(first)):
            if segment := parse_segment_name(listed.name):
                authenticate = partial(authenticate_segment, location.segments, listed.name)
                yield _StoredState(segment.generation, segment.revision, authenticate)


class MissedWriteCheck:
    """The leader's periodic task that checks one destination for missed writes after a restore."""

    def __init__(
        self,
        replicator: Replicator,
        backups: Backups,
        location: Location,
        keys: Sequence[BackupKey],
        clock: Clock,
    ) -> None:
        self._replicator = replicator
        self._backups = backups
        self._location = location
        self._keys = keys
        self._clock = clock
        self._access = WriteOnlyCheck()
        self._next_s = 0.0
        self._empty_since_s: dict[int, float] = {}  # The key is the epoch of the restore.

    def check_due(self) -> None:
        """Check the destination and record the result. Once it is recorded, this does no I/O."""
        record = MISSED_WRITES.read(self._backups)
        now_s = self._clock.monotonic_s()
        if record is None or now_s < self._next_s or not is_active_leader(self._replicator):
            return
        # An online restore of another cluster's backup can write the record before it commits. A
        # record with a future epoch therefore belongs to a restore that is still running or has
        # failed, and there is nothing to check.
        if record.epoch > self._replicator.machine.epoch:
            return
        if self._location.name in record.checked:
            return
        check = partial(check_destination, record, self._location, self._keys)
        try:
            result = self._access.read(self._location.snapshots, check)
        except StorageError:
            # Retry without logging, because the uploads to this destination report its failures.
            self._next_s = now_s + _RETRY_S
            return
        # The result is None for a write-only destination, and the unchanged record for a directory
        # whose disk may not be mounted.
        if result is None:
            self._next_s = now_s + _SLOW_RETRY_S
        elif result == record:
            empty_s = now_s - self._empty_since_s.setdefault(record.epoch, now_s)
            self._next_s = now_s + (_RETRY_S if empty_s < _MOUNT_WAIT_S else _SLOW_RETRY_S)
        else:
            found = {self._location.name: result.checked[self._location.name]}
            if any(found.values()):
                log.error("%s", result.describe())
            MISSED_WRITES.change(
                self._backups, lambda old: old and replace(old, checked={**old.checked, **found})
            )
