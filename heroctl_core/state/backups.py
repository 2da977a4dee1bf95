"""Apply commands to the cluster's backup records.

The content of a record is declared in services/backup_records/declarations.py. Records are included
in Raft snapshots and fingerprints, but not in backup archives.
"""

from __future__ import annotations

from typing import Any, Final

from .. import limits
from ..base.codec import unpack
from .rows import (
    BACKUPS,
    RuleViolation,
    StateRows,
    check_name,
    check_row_size_within_limit,
    require_bytes,
)

PAUSED: Final = "paused"  # exists while a restored cluster is paused: see StateMachine.is_paused
REHEARSAL: Final = "rehearsal"  # never deleted: see StateMachine.is_rehearsal
RESTORED: Final = "restored"  # Its `revision` is that of the latest restore.
UPGRADED: Final = "upgraded"  # It was written once every member protected allocations.
NOUN: Final = "backup record"


def put_backup_record(rows: StateRows, body: list[Any]) -> None:
    """Write a backup record. The body is [name, record, expect].

    The part of the name before the first "/" is the record's category. If the category is full, its
    oldest record is deleted.
    """
    name, record, expect = body
    check_name(NOUN, name)
    record = require_bytes(f"{NOUN} {name}", record)
    if len(record) > limits.BACKUP_RECORD_BYTES:
        raise RuleViolation(
            "too_large",
            f"{NOUN} {name} has {len(record)} bytes, the limit is {limits.BACKUP_RECORD_BYTES}",
        )
    old = rows.get_row(BACKUPS, name, expect)
    row = rows.encode_row(old, {"record": record})
    check_row_size_within_limit(BACKUPS, name, row)
    if old is None:
        _evict_oldest_backup_record_if_full(rows, name.partition("/")[0] + "/")
    rows.put(BACKUPS, name, row)


def _evict_oldest_backup_record_if_full(rows: StateRows, category_prefix: str) -> None:
    records = list(rows.tables[BACKUPS].current_rows().items(category_prefix))
    if len(records) >= limits.BACKUP_RECORDS:
        rows.delete(BACKUPS, min(records, key=lambda item: unpack(item[1])["created_revision"])[0])
