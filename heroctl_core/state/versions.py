"""Keep a bounded history of a row's earlier versions inside the row itself.

Each version is stored encoded, so that a write can copy it unchanged, and the newest comes last.
Fields that a put does not set, such as the status of a job, are not versioned.
"""

from __future__ import annotations

from typing import Any, Final

from .. import limits
from ..base.codec import pack, unpack
from .events import HISTORY as HISTORY
from .rows import RuleViolation, StateRows, check_name, quote_field

Row = dict[str, Any]

VERSION_STAMP: Final = ("modified_ms", "revision", "version")


def put(rows: StateRows, kind: str, key: str, fields: Row, expect: object) -> None:
    """Write a row and add its previous content to its history.

    A put that changes no field does not create a new version.
    """
    row = rows.get_row(kind, key, expect)
    if row is None:
        row = rows.add_metadata(None, fields)
    elif rows.command_version < 2:
        row.update(rows.add_metadata(row, fields))
    elif fields.items() <= row.items():
        row.update(fields)
        row["revision"] = rows.revision + 1
    else:
        row[HISTORY] = _trim_version_history(
            [*row.get(HISTORY, ()), _pack_previous_version(row, fields)]
        )
        row.update(rows.add_metadata(row, fields))
    rows.put(kind, key, pack_versioned_row(row))


def revert(rows: StateRows, kind: str, noun: str, body: list[Any]) -> None:
    """Write an earlier version of a row again, as a new version.

    The body is [name, version, expect]. A version of None selects the previous one.
    """
    name, version, expect = body
    check_name(noun, name)
    candidates = [unpack(data) for data in rows.require_row(kind, name, expect).get(HISTORY, ())]
    if version is not None:
        candidates = [entry for entry in candidates if entry["version"] == version]
    if not candidates:
        description = (
            "former version" if version is None else f"former version {quote_field(version)}"
        )
        raise RuleViolation("not_found", f"{noun} {name} has no {description}")
    fields = {field: v for field, v in candidates[-1].items() if field not in VERSION_STAMP}
    put(rows, kind, name, fields, expect)


def pack_versioned_row(row: Row) -> bytes:
    """Encode a row in canonical order, omitting its history if the row would be too large."""
    names = sorted(row)
    data = pack(row if names == list(row) else {name: row[name] for name in names})
    if len(data) <= limits.ROW_BYTES or HISTORY not in row:
        return data
    return pack({name: row[name] for name in sorted(row) if name != HISTORY})


def _pack_previous_version(old: Row, fields: Row) -> bytes:
    return pack({name: old[name] for name in sorted((*fields, *VERSION_STAMP))})


def _trim_version_history(history: list[bytes]) -> list[bytes]:
    """Trim a history to the limits, always keeping the last version so that it can be restored."""
    history = history[-limits.HISTORY_VERSIONS :]
    while len(history) > 1 and sum(map(len, history)) > limits.HISTORY_BYTES:
        del history[0]
    return history
