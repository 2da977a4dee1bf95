"""Notice when a disk that the log has filled has free space again.

Term and vote are written in the middle of pysyncobj's work, so a node cannot continue after a write
has failed. It closes its log as if power had failed, and reopens it when there is space.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from ... import limits
from ...base.files.os_errors import wrap_os_errors
from ...errors import LogFull
from .entry_log import SEGMENT_BYTES

_CHECK_EVERY_S: Final = 1.0
_NEEDED_BYTES: Final = SEGMENT_BYTES + limits.MIB  # The log grows by whole segments.


class DiskSpaceMonitor:
    """Watches for free disk space after the log has filled the disk.

    Times are monotonic seconds. This class is not thread-safe.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._next_check_s = 0.0
        self.shortage: LogFull | None = None  # The log's error, until space is available again.

    def record_disk_full(self, error: LogFull, now_s: float) -> None:
        self.shortage = error
        self._next_check_s = now_s + _CHECK_EVERY_S

    def has_space_again(self, now_s: float) -> bool:
        """Check, at most once a second, whether a full disk has enough space again."""
        if self.shortage is None or now_s < self._next_check_s:
            return False
        self._next_check_s = now_s + _CHECK_EVERY_S
        with wrap_os_errors(self._path):
            disk = os.statvfs(self._path)
        return disk.f_bavail * disk.f_frsize >= _NEEDED_BYTES
