"""The rules of what the cluster remembers of its backups: named records, whose inside is the matter
of catalogue/backup_records.py. They are in dumps and in fingerprints, but in no archive."""

from __future__ import annotations

from typing import Any, Final

from .. import limits
from ..base.codec import unpack
from .rows import BACKUPS, Refused, Rows, check_name, check_size, checked_bytes

PAUSED: Final = "paused"  # a record while a restored cluster rests: see StateMachine.is_paused
REHEARSAL: Final = "rehearsal"  # a record that is never deleted: see StateMachine.is_rehearsal
NOUN: Final = "backup record"


def put_record(rows: Rows, body: list[Any]) -> None:
    """Writes a record: [name, record, expect]. The sort of a record is what its name has before the
    first "/"; when there are too many of one, the one that was written first goes."""
    name, record, expect = body
    check_name(NOUN, name)
    record = checked_bytes(f"{NOUN} {name}", record)
    if len(record) > limits.BACKUP_RECORD_BYTES:
        raise Refused(
            "too_large",
            f"{NOUN} {name} has {len(record)} bytes, the limit is {limits.BACKUP_RECORD_BYTES}",
        )
    old = rows.current(BACKUPS, name, expect)
    row = rows.stamped(old, {"record": record})
    check_size(BACKUPS, name, row)
    if old is None:
        _make_room(rows, name.partition("/")[0] + "/")
    rows.put(BACKUPS, name, row)


def _make_room(rows: Rows, sort: str) -> None:
    kept = list(rows.tables[BACKUPS].current_rows().items(sort))
    if len(kept) >= limits.BACKUP_RECORDS:
        rows.delete(BACKUPS, min(kept, key=lambda item: unpack(item[1])["created_revision"])[0])
