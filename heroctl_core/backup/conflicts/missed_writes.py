"""Find missed writes: stored writes from before a restore whose plan did not show them.

The restore records what it saw. The leader then lists each destination as soon as it answers.
Writes that it finds raise an alert and stop retention until an operator gives them up.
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
from ...catalogue.records.active_leader import is_active_leader
from ...catalogue.records.backup_store import Backups
from ...catalogue.records.declarations import MISSED_WRITES
from ...catalogue.records.record_types import MissedWrites
from ...crypto.keys import BackupKey
from ...errors import PermissionMissing, StorageError
from ...raft.interface import Replicator
from ..inventory.authentication import Unproven, authenticate_segment, authenticate_snapshot
from ..inventory.catalog import Location
from ..naming.names import parse_archive_name, parse_segment_name, segment_listing_marker
from ..storage.write_only import WriteOnlyCheck

_RETRY_S: Final = 15.0
# Write-only credentials are denied forever, and a new directory never gets earlier backups.
_SLOW_RETRY_S: Final = 3600.0
_MOUNT_WAIT_S: Final = 86_400.0  # An empty directory is polled often for this long.

log: Final = logging.getLogger("heroctl.backup")


@dataclass(frozen=True, slots=True)
class _StoredState:
    generation: int
    revision: int
    authenticate: Callable[[Sequence[BackupKey]], object]


def check_destination(
    record: MissedWrites, location: Location, keys: Sequence[BackupKey]
) -> MissedWrites:
    """Return the record with the result for a destination. Raises StorageError."""
    if location.name in record.checked:
        return record
    states = sorted(_list_states(record, location), key=lambda state: -state.revision)
    if location.is_directory and all(state.revision >= record.continued for state in states):
        return record  # It has nothing from before the restore, so its disk may still be away.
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
    # Without continuous backup, the credentials need not allow this listing.
    with nullcontext() if record.is_continuous else suppress(PermissionMissing):
        for listed in takewhile(lambda entry: entry.name < last, location.segments.list(first)):
            if segment := parse_segment_name(listed.name):
                authenticate = partial(authenticate_segment, location.segments, listed.name)
                yield _StoredState(segment.generation, segment.revision, authenticate)


class MissedWriteCheck:
    """The leader's periodic task that lists one destination after a restore."""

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
        """List the destination and record the result, unless that was done. Cheap otherwise."""
        record = MISSED_WRITES.read(self._backups)
        now_s = self._clock.monotonic_s()
        if record is None or now_s < self._next_s or not is_active_leader(self._replicator):
            return
        if record.epoch > self._replicator.machine.epoch:  # The online restore has not committed.
            return
        if self._location.name in record.checked:
            return
        check = partial(check_destination, record, self._location, self._keys)
        try:
            result = self._access.read(self._location.snapshots, check)
        except StorageError:  # The uploads to this destination report the failure.
            self._next_s = now_s + _RETRY_S
            return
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
