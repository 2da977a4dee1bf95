"""Update the record of writes that a restore's plan did not show.

See backup/conflicts/missed_writes.py.
"""

from __future__ import annotations

from dataclasses import replace

from .backup_store import Backups
from .declarations import MISSED_WRITES
from .record_types import MissedWrites


def settle_missed_writes(backups: Backups) -> None:
    """End the alert and the protection of the missed writes that were found."""
    if (record := MISSED_WRITES.read(backups)) is not None and record.last_revision:
        MISSED_WRITES.change(backups, lambda old: old and old.settle())


def request_missed_write_check(backups: Backups, epoch: int) -> None:
    """Have the destinations without findings listed again for the restore that started `epoch`."""

    def keep_findings(old: MissedWrites | None) -> MissedWrites | None:
        if old is None:
            return None
        return replace(old, checked={name: found for name, found in old.checked.items() if found})

    record = MISSED_WRITES.read(backups)
    if record is not None and record.epoch == epoch and 0 in record.checked.values():
        MISSED_WRITES.change(backups, keep_findings)
