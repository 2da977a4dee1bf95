"""Former versions of a row, kept in the row itself: few and small ones, so that it stays small.

Each is packed, so that a write passes it on as it is; the newest is the last. What a row has beside
the fields of its puts, as the status of a job, has no versions.
"""

from __future__ import annotations

from typing import Any, Final

from .. import limits
from ..base.codec import pack, unpack
from .rows import Refused, Rows, check_name, quote_field

Row = dict[str, Any]

HISTORY: Final = "history"
VERSION_STAMP: Final = ("modified_ms", "revision", "version")


def put(rows: Rows, kind: str, key: str, fields: Row, expect: object) -> None:
    """Writes a row, which remembers what it was. A put that changes no field is no new version."""
    row = rows.current(kind, key, expect)
    if row is None:
        row = rows.stamp(None, fields)
    elif rows.rules < 2:
        row.update(rows.stamp(row, fields))
    elif fields.items() <= row.items():
        row.update(fields)
        row["revision"] = rows.revision + 1
    else:
        row[HISTORY] = _kept([*row.get(HISTORY, ()), _former(row, fields)])
        row.update(rows.stamp(row, fields))
    rows.put(kind, key, packed(row))


def revert(rows: Rows, kind: str, noun: str, body: list[Any]) -> None:
    """Writes a former version again, as a new one: [name, version or None for the last, expect]."""
    name, version, expect = body
    check_name(noun, name)
    former = [unpack(data) for data in rows.existing(kind, name, expect).get(HISTORY, ())]
    if version is not None:
        former = [each for each in former if each["version"] == version]
    if not former:
        which = "former version" if version is None else f"former version {quote_field(version)}"
        raise Refused("not_found", f"{noun} {name} has no {which}")
    fields = {field: v for field, v in former[-1].items() if field not in VERSION_STAMP}
    put(rows, kind, name, fields, expect)


def packed(row: Row) -> bytes:
    """The row in canonical order; a large one without its history, when there is no room for it."""
    names = sorted(row)
    data = pack(row if names == list(row) else {name: row[name] for name in names})
    if len(data) <= limits.ROW_BYTES or HISTORY not in row:
        return data
    return pack({name: row[name] for name in sorted(row) if name != HISTORY})


def _former(old: Row, fields: Row) -> bytes:
    return pack({name: old[name] for name in sorted((*fields, *VERSION_STAMP))})


def _kept(history: list[bytes]) -> list[bytes]:
    """The newest that are within the limits, and always the last: the one to go back to."""
    history = history[-limits.HISTORY_VERSIONS :]
    while len(history) > 1 and sum(map(len, history)) > limits.HISTORY_BYTES:
        del history[0]
    return history
