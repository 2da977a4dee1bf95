"""Keep two very first starts that overlap from both answering writes.

Each finds the destination empty, and founds its own cluster. Its marked sign announces it. It then
waits, and reads the sign again before it uploads a snapshot, so the earlier of the two gives way.

A sign that arrives later than that wait overwrites the other's. Snapshots overwrite nothing, so a
founder also lists them before it confirms any write. Of two that have each stored one, at least one
finds the other's, and gives way.

If both snapshots were stored, later starts report "archives of 2 clusters", until the operator
deletes that of the node that gave way. Its name contains the cluster's id.
"""

from __future__ import annotations

from functools import cached_property
from typing import Final

from ...backup.naming.names import parse_archive_name
from ...backup.storage.base import BackupStorage
from ...backup.storage.factory import open_storage
from ...backup.storage.watchdog import Watchdog
from ...config.model import Storage
from ...values.timeline_ids import parse_timeline_id

RIVAL_WAIT_S: Final = 1.0


class FounderCheck:
    """The search for another founder's snapshot at one destination.

    Attributes:
        is_settled: Whether this node's cluster was the first to store a snapshot there.
    """

    def __init__(self, config: Storage, cluster: str) -> None:
        self.is_settled = False
        self._config = config
        self._cluster = cluster
        self._has_listed = False

    def find_rival(self, own_timeline: str) -> str | None:
        """Return the id of another cluster of this name that has a snapshot. Raises StorageError.

        Call this before the first upload of a snapshot, and again until `is_settled`.
        """
        own_id = parse_timeline_id(own_timeline).cluster_id
        names = (parse_archive_name(listed.name) for listed in self._storage.list())
        ids = {name.cluster_id for name in names if name and name.cluster == self._cluster}
        # A snapshot in the first listing is that of an earlier process with this disk.
        if ids == {own_id} or (own_id in ids and not self._has_listed):
            self.is_settled = True
        self._has_listed = True
        return None if self.is_settled else min(ids - {own_id}, default=None)

    @cached_property
    def _storage(self) -> BackupStorage:
        return Watchdog.guard_each_request(open_storage(self._config))
