"""Delete a destination's interim segments once it has the ordinary segment that covers them."""

from __future__ import annotations

import logging
import threading
from collections import deque
from typing import Final

from ...errors import StorageDenied, StorageError
from ..pruning.prune import delete_within_time_limit
from ..storage.base import BackupStorage
from .progress import SpooledSegment

# A directory is listed in any order, so a listing that misses the ordinary segment must still find
# the interim ones.
_DELAY_S: Final = 1.0
_RETRY_S: Final = 10.0
_BACKLOG_MAX: Final = 10_000  # If deletions keep failing, further segments are left to retention.

log: Final = logging.getLogger("heroctl.backup")


class InterimCleaner:
    """The deleter of one destination's interim segments.

    The sender's thread calls `add` and `delete_covered`. Another thread calls `run`, so that no
    write waits for a deletion.

    Attributes:
        abandoned_count: The number of covered segments that were left to retention.
    """

    def __init__(self, storage: BackupStorage) -> None:
        self.abandoned_count = 0
        self._storage = storage
        self._uncovered = set[SpooledSegment]()
        self._covered = deque[str]()
        self._wakeup = threading.Event()
        self._closing = threading.Event()

    def add(self, segment: SpooledSegment) -> None:
        """Remember a segment before its upload, which may store it even if it fails."""
        self._uncovered.add(segment)

    def delete_covered(self, stored: SpooledSegment) -> None:
        """Start to delete what an ordinary segment covers, now that the destination has it.

        Earlier segments stay, because only they have the last changes before a restore.
        """
        passed = {each for each in self._uncovered if each.revision <= stored.revision}
        self._uncovered -= passed
        self._covered += sorted(each.name for each in passed if each.after >= stored.after)
        self._wakeup.set()

    def stop(self) -> None:
        """Let `run` return after one more attempt at the remaining deletions."""
        self._closing.set()
        self._wakeup.set()

    def run(self) -> None:
        """Delete covered segments until `stop` is called."""
        names = deque[str]()
        is_last = False
        while not is_last:
            self._wakeup.wait(_RETRY_S if names else None)
            self._wakeup.clear()
            is_last = self._closing.is_set()
            while self._covered:
                names.append(self._covered.popleft())
            if names:
                self._closing.wait(_DELAY_S)
                self._delete(names)

    def _delete(self, names: deque[str]) -> None:
        """Delete these objects, and leave those in `names` that should be tried again."""
        try:
            while names:
                delete_within_time_limit(self._storage, names)
        except StorageError as error:
            if isinstance(error, StorageDenied) or len(names) > _BACKLOG_MAX:
                if not self.abandoned_count:
                    log.warning("interim change segments stay until they expire: %s", error)
                self.abandoned_count += len(names)
                names.clear()
