"""Find the writes that a restore missed because it could not list a destination.

Such a restore leaves a record. The leader then lists each destination once, as soon as it answers.
Writes that it finds raise an alert and stop retention until an operator gives them up.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import nullcontext, suppress
from dataclasses import replace
from itertools import takewhile
from typing import Final

from ..base.clock import Clock
from ..catalogue.backups import Backups
from ..catalogue.missed_writes import MISSED_WRITES, MissedWrites, read_missed_writes
from ..errors import StorageDenied, StorageError
from ..raft.interface import Replicator
from .catalog import Location
from .names import parse_archive_name, parse_segment_name, segment_listing_marker
from .scheduler import is_active_leader

_RETRY_S: Final = 15.0
_RETRY_DENIED_S: Final = 3600.0  # Write-only credentials are denied forever.

log: Final = logging.getLogger("heroctl.backup")


def check_destination(record: MissedWrites, location: Location) -> MissedWrites:
    """Return the record with the result for a destination. Raises StorageError."""
    if location.name in record.checked:
        return record
    states = list(_list_states(record, location))
    if location.is_directory and all(revision >= record.continued for _, revision in states):
        return record  # It has nothing from before the restore, so its disk may still be away.
    missed = (state[1] for state in states if record.is_missed(*state))
    return replace(record, checked={**record.checked, location.name: max(missed, default=0)})


def _list_states(record: MissedWrites, location: Location) -> Iterator[tuple[int, int]]:
    """Yield the generation and revision of each stored object that may hold missed writes."""
    for listed in location.snapshots.list():
        name = parse_archive_name(listed.name)
        if name and (name.cluster, name.cluster_id) == (record.cluster_name, record.cluster_id):
            yield name.state
    if location.segments is None:
        return
    first = segment_listing_marker(record.cluster_id, record.restored)
    last = segment_listing_marker(record.cluster_id, record.continued)
    # Without continuous backup, the credentials need not allow this listing.
    with nullcontext() if record.is_continuous else suppress(StorageDenied):
        for listed in takewhile(lambda entry: entry.name < last, location.segments.list(first)):
            if segment := parse_segment_name(listed.name):
                yield segment.generation, segment.revision


class MissedWriteCheck:
    """The leader's periodic task that lists one destination after an incomplete restore."""

    def __init__(
        self, replicator: Replicator, backups: Backups, location: Location, clock: Clock
    ) -> None:
        self._replicator = replicator
        self._backups = backups
        self._location = location
        self._clock = clock
        self._next_s = 0.0

    def check_due(self) -> None:
        """List the destination and record the result, unless that was done. Cheap otherwise."""
        record, now_s = read_missed_writes(self._backups), self._clock.monotonic_s()
        if record is None or now_s < self._next_s or not is_active_leader(self._replicator):
            return
        if record.epoch > self._replicator.machine.epoch:  # The online restore has not committed.
            return
        try:
            result = check_destination(record, self._location)
        except StorageError as error:  # The uploads to this destination report the failure.
            delay_s = _RETRY_DENIED_S if isinstance(error, StorageDenied) else _RETRY_S
            self._next_s = now_s + delay_s
            return
        self._next_s = now_s + _RETRY_S
        if result != record:
            found = {self._location.name: result.checked[self._location.name]}
            if any(found.values()):
                log.error("%s", result.describe())
            self._backups.change(
                MISSED_WRITES, lambda old: old and {**old, "checked": old["checked"] | found}
            )
