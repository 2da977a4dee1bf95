"""The rules of a restore into a running cluster: rows of an archive arrive beside the present ones,
in tables of their own, and one command puts all of them in place.

Until then the old state serves and is written. The staged tables are in dumps, so that a node which
comes late has them too, and in no archive.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from .. import limits
from ..base.codec import pack, unpack
from . import acl, ingress, metrics
from .backups import PAUSED
from .envelope import are_versions
from .extensions import is_extension, is_opaque
from .rows import (
    BACKUPS,
    KINDS,
    NOT_ARCHIVED,
    Referrers,
    Refused,
    Rows,
    check_size,
    check_version,
    checked_bytes,
    checked_text,
    quote_field,
)
from .table_view import TableView
from .tables import STAGED, Table

RESTORE: Final = "restore"  # a staged table with one row: which restore is under way, since when
ABANDONED_MS: Final = 60_000  # a restore is given up when no row came for so long
_NUMBER_MAX: Final = 2**62
_NOT_MISSED: Final = ("keyring", "metrics", *NOT_ARCHIVED)


def stage_rows(rows: Rows, body: list[Any]) -> None:
    """Takes rows of a restore: [restore, kind, [[key, row], ...]]. With an empty kind it begins,
    and is refused while another one is under way."""
    restore, kind, records = body
    checked_text("restore", restore, max_bytes=limits.NAME_BYTES)
    if kind == "":
        _begin(rows, restore)
    else:
        _check_under_way(rows, restore)
        _take(rows, kind, records)
    _record_progress(rows, restore)


def stage_empty_rows(rows: Rows, body: list[Any]) -> None:
    """Stage rows of an extension that have no bytes: [restore, kind, [key, ...]]."""
    restore, kind, keys = body
    _check_under_way(rows, restore)
    if type(kind) is not str or not is_opaque(kind) or type(keys) is not list:
        raise Refused("invalid", "empty rows must be a list of keys of an extension")
    _take(rows, kind, [[key, b""] for key in keys], are_empty=True)
    _record_progress(rows, restore)


def _record_progress(rows: Rows, restore: str) -> None:
    table = rows.tables.setdefault(STAGED + RESTORE, Table(STAGED + RESTORE))
    table.put(RESTORE, pack([restore, rows.time_ms]))


def commit_restore(rows: Rows, body: list[Any]) -> None:
    """Puts the staged rows in place of all: [restore, revision, time_ms, {kind: fingerprint},
    paused, seen, {kind: version}], the numbers and maps those of the archive; refused when `seen`
    is given and is not what `seen` says now. Records of backups and locks stay, and the keyring
    when the archive has none. StateDefect for rows of a newer extension than this node's.

    Takes as long as reading `acl`, `ingress` and `metrics` once; jobs and secrets only change their
    table. Who staged the rows has loaded them before: a row that no machine built is a defect.
    """
    restore, revision, time_ms, prints, paused, *later = body
    expected, versions = (*later, None, None)[:2]  # older bodies lack one or both
    versions = {} if versions is None else versions
    _check_under_way(rows, restore)
    if expected not in (None, seen(rows.tables)):
        raise Refused("conflict", "the state was written while this restore looked at it")
    staged = _staged(rows)
    if {kind: table.fingerprint.to_bytes(32) for kind, table in staged.items()} != prints:
        raise Refused("conflict", "not all rows of the archive are there: restore it again")
    if any(type(n) is not int or not 0 <= n < _NUMBER_MAX for n in (revision, time_ms)):
        raise Refused("invalid", "revision and time_ms must be numbers from 0")
    if not are_versions(versions):
        raise Refused("invalid", "versions must be numbers by kind")
    for extension in rows.extensions.values():
        check_version(extension, versions.get(extension.section, 0))
    _drop(rows)
    for kind in {*rows.tables, *staged}.difference(NOT_ARCHIVED):
        if kind in staged or kind != "keyring":
            table = staged.get(kind) or Table(kind)
            table.kind, table.version = kind, versions.get(kind, 0)
            rows.tables[kind] = table
    rows.count_anew()
    rows.job_references, rows.place_references = Referrers(), Referrers()
    ingress.rebuild_references(rows)
    acl.rebuild_references(rows)
    metrics.rebuild_series_blocks(rows)
    rows.epoch += 1
    rows.revision = max(rows.revision, revision)
    rows.time_ms = max(rows.time_ms, time_ms)
    if paused:
        old = rows.current(BACKUPS, PAUSED, None)
        rows.put(BACKUPS, PAUSED, rows.stamped(old, {"record": pack({"since_ms": rows.time_ms})}))


def seen(tables: Mapping[str, Table | TableView]) -> dict[str, bytes]:
    """The fingerprint of each kind of rows that somebody may miss after a restore: not of metrics,
    which come every minute."""
    return {
        kind: table.fingerprint.to_bytes(32)
        for kind, table in sorted(tables.items())
        if table.count and kind not in _NOT_MISSED and not kind.startswith(STAGED)
    }


def under_way(rows: Rows) -> tuple[str, int] | None:
    """Which restore is under way, and when its newest rows came."""
    table = rows.tables.get(STAGED + RESTORE)
    row = None if table is None else table.get(RESTORE)
    if row is None:
        return None
    restore, time_ms = unpack(row)
    return restore, time_ms


def abort_restore(rows: Rows, body: list[Any]) -> None:
    """Forgets the staged rows: [restore]."""
    _check_under_way(rows, body[0])
    _drop(rows)


def _begin(rows: Rows, restore: str) -> None:
    before = under_way(rows)
    if before is not None:
        if before[0] != restore and rows.time_ms - before[1] < ABANDONED_MS:
            raise Refused("conflict", "another restore into this cluster is under way")
        _drop(rows)


def _take(rows: Rows, kind: object, records: object, *, are_empty: bool = False) -> None:
    if type(kind) is not str or not (kind in KINDS or is_extension(kind)):
        raise Refused("invalid", f"{quote_field(kind)} is no kind of rows")
    if type(records) is not list or any(type(r) is not list or len(r) != 2 for r in records):
        raise Refused("invalid", "the rows must be a list of [key, row]")
    table = rows.tables.get(STAGED + kind) or Table(STAGED + kind)
    for key, row in records:
        key = checked_text("key", key, max_bytes=limits.ARCHIVE_KEY_BYTES)
        if not are_empty:
            check_size(kind, key, checked_bytes("row", row))
    if len(dict(records)) < len(records) or any(table.get(key) is not None for key, _ in records):
        raise Refused("conflict", f"a row of {kind} comes twice")
    count = sum(each.count for each in _staged(rows).values()) + len(records)
    if count > limits.ROWS:
        raise Refused("too_large", f"the archive has {count} rows, the limit is {limits.ROWS}")
    table.fill((key, row) for key, row in records)
    rows.tables[STAGED + kind] = table


def _check_under_way(rows: Rows, restore: object) -> None:
    found = under_way(rows)
    if found is None or found[0] != restore:
        raise Refused("conflict", "this restore is not under way any more: begin again")


def _staged(rows: Rows) -> dict[str, Table]:
    """The staged tables by the kind that they will have."""
    found = ((k.removeprefix(STAGED), t) for k, t in rows.tables.items() if k.startswith(STAGED))
    return {kind: table for kind, table in found if kind != RESTORE}


def _drop(rows: Rows) -> None:
    for kind in [kind for kind in rows.tables if kind.startswith(STAGED)]:
        del rows.tables[kind]
