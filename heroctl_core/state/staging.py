"""Apply the commands of an online restore, which restores into a running cluster.

The rows of the archive are staged in separate tables, and a single command then swaps them in.
Until then, the old state remains readable and writable. Staged tables are included in Raft
snapshots, so that a lagging node receives them, but not in backup archives.

The swap also replaces the keyring, so a secret that was sealed with the previous one in the
meantime is rejected with `conflict`.

The final command carries the fingerprints of the staged rows, which must match. If the operator
confirmed a displayed plan, it also carries those of the live rows, so a concurrent write rejects
it.

A staged row shares its memory with an equal live row, and on the receiving node with the archive's
row (sharing.py). A node therefore holds two states at most, and only if every row differs.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from .. import limits
from ..base.codec import pack, unpack
from . import acl, ingress, metrics
from .backups import PAUSED, RESTORED
from .envelope import is_version_map
from .extensions import is_application_table, is_extension
from .rows import (
    BACKUPS,
    KINDS,
    NOT_ARCHIVED,
    RuleViolation,
    StateRows,
    check_extension_not_downgraded,
    check_row_size_within_limit,
    quote_field,
    require_bytes,
    require_text,
)
from .sharing import share_records, share_with_live_table
from .table_view import TableView
from .tables import STAGED, Table

# A staged table whose only row holds the id and latest activity of the restore in progress.
RESTORE: Final = "restore"
ABANDONED_MS: Final = 60_000  # A restore counts as abandoned after this long without new rows.
_NUMBER_MAX: Final = 2**62
_NOT_USER_DATA: Final = ("keyring", "metrics", *NOT_ARCHIVED)


def stage_rows(rows: StateRows, body: list[Any]) -> None:
    """Store archive rows in temporary tables until an online restore is committed.

    The command body is [restore id, table name, [[key, row], ...]]. An empty table name starts the
    restore, which is rejected while another restore is in progress.
    """
    restore, kind, records = body
    require_text("restore", restore, max_bytes=limits.NAME_BYTES)
    if kind == "":
        _begin_restore(rows, restore)
    else:
        _check_restore_in_progress(rows, restore)
        _add_rows_to_staged_table(rows, restore, kind, records)
    _record_restore_activity_time(rows, restore)


def stage_empty_rows(rows: StateRows, body: list[Any]) -> None:
    """Stage extension rows that have no bytes. The body is [restore, kind, [key, ...]]."""
    restore, kind, keys = body
    _check_restore_in_progress(rows, restore)
    if type(kind) is not str or not is_application_table(kind) or type(keys) is not list:
        raise RuleViolation("invalid", "empty rows must be a list of keys of an extension")
    _add_rows_to_staged_table(rows, restore, kind, [[key, b""] for key in keys], are_empty=True)
    _record_restore_activity_time(rows, restore)


def _record_restore_activity_time(rows: StateRows, restore: str) -> None:
    table = rows.tables.get(STAGED + RESTORE) or Table(STAGED + RESTORE)
    table.put(RESTORE, pack([restore, rows.time_ms]))
    rows.tables[STAGED + RESTORE] = table


def commit_restore(rows: StateRows, body: list[Any]) -> None:
    """Finish an online restore by replacing the current rows with the staged rows.

    The body is [restore, revision, time_ms, {kind: fingerprint}, paused, seen, {kind: version},
    is_recorded], where the numbers and maps describe the archive. `seen` optionally holds the
    hashes of the user data when the restore was prepared; the command is rejected if that data has
    changed since. Backup records and locks are kept, and so is the keyring if the archive has none.

    This takes as long as reading `acl`, `ingress` and `metrics` once; the tables of jobs and
    secrets are just swapped. The node that proposed the restore has already loaded the same rows,
    so a malformed row here indicates a bug.

    Raises:
        StateDefect: A newer version of an extension than this node's wrote the rows.
    """
    restore, revision, time_ms, fingerprints, paused, *optional = body
    expected, versions, is_recorded = (*optional, None, None, None)[:3]  # Older bodies are shorter.
    versions = {} if versions is None else versions
    _check_restore_in_progress(rows, restore)
    if expected not in (None, collect_user_data_fingerprints(rows.tables)):
        raise RuleViolation("conflict", "the state changed while this restore was being prepared")
    staged = _get_staged_tables(rows)
    if {kind: table.fingerprint.to_bytes(32) for kind, table in staged.items()} != fingerprints:
        raise RuleViolation(
            "conflict", "some rows of the archive were not received: restore it again"
        )
    if any(type(n) is not int or not 0 <= n < _NUMBER_MAX for n in (revision, time_ms)):
        raise RuleViolation("invalid", "revision and time_ms must be non-negative integers")
    if not is_version_map(versions):
        raise RuleViolation("invalid", "versions must map each kind to an integer")
    for extension in rows.extensions.values():
        check_extension_not_downgraded(extension, versions.get(extension.section, 0))
    rows.tables = rows.tables.copy()  # Other threads read the old tables until the command ends.
    _discard_staged_tables(rows)
    for kind in {*rows.tables, *staged}.difference(NOT_ARCHIVED):
        if kind in staged or kind != "keyring":
            table = staged.get(kind) or Table(kind)
            table.kind = kind
            table.version = versions.get(kind, 0)
            rows.tables[kind] = table
    rows.recount_totals()
    ingress.rebuild_references(rows)
    acl.rebuild_references(rows)
    metrics.rebuild_series_blocks(rows)
    rows.epoch += 1
    rows.revision = max(rows.revision, revision)
    rows.time_ms = max(rows.time_ms, time_ms)
    if paused:
        _put_record(rows, PAUSED, {"since_ms": rows.time_ms})
    if is_recorded:
        _put_record(rows, RESTORED, {"revision": rows.revision + 1})


def _put_record(rows: StateRows, name: str, record: dict[str, int]) -> None:
    old = rows.get_row(BACKUPS, name, None)
    rows.put(BACKUPS, name, rows.encode_row(old, {"record": pack(record)}))


def collect_user_data_fingerprints(tables: Mapping[str, Table | TableView]) -> dict[str, bytes]:
    """Return the fingerprints of the tables whose changes a user would miss after a restore.

    Metrics are excluded, because they change every minute.
    """
    return {
        kind: table.fingerprint.to_bytes(32)
        for kind, table in sorted(tables.items())
        if table.count and kind not in _NOT_USER_DATA and not kind.startswith(STAGED)
    }


def get_active_restore(rows: StateRows) -> tuple[str, int] | None:
    """Return the id of the restore in progress and the time of its latest rows, or None."""
    table = rows.tables.get(STAGED + RESTORE)
    row = None if table is None else table.get(RESTORE)
    if row is None:
        return None
    restore, time_ms = unpack(row)
    return restore, time_ms


def abort_restore(rows: StateRows, body: list[Any]) -> None:
    """Discard the staged rows of a restore. The body is [restore]."""
    _check_restore_in_progress(rows, body[0])
    _discard_staged_tables(rows)


def _begin_restore(rows: StateRows, restore: str) -> None:
    active = get_active_restore(rows)
    if active is not None:
        if active[0] != restore and rows.time_ms - active[1] < ABANDONED_MS:
            raise RuleViolation("conflict", "another restore into this cluster is in progress")
        _discard_staged_tables(rows)


def _add_rows_to_staged_table(
    rows: StateRows, restore: str, kind: object, records: object, *, are_empty: bool = False
) -> None:
    if type(kind) is not str or not (kind in KINDS or is_extension(kind)):
        raise RuleViolation("invalid", f"{quote_field(kind)} is not a kind of row")
    if type(records) is not list or any(type(r) is not list or len(r) != 2 for r in records):
        raise RuleViolation("invalid", "the rows must be a list of [key, row]")
    table = rows.tables.get(STAGED + kind) or Table(STAGED + kind)
    for key, row in records:
        key = require_text("key", key, max_bytes=limits.ARCHIVE_KEY_BYTES)
        if not are_empty:
            check_row_size_within_limit(kind, key, require_bytes("row", row))
    if len(dict(records)) < len(records) or any(table.get(key) is not None for key, _ in records):
        raise RuleViolation("conflict", f"a row of {kind} appears twice")
    count = sum(staged.count for staged in _get_staged_tables(rows).values()) + len(records)
    if count > limits.ROWS:
        raise RuleViolation(
            "too_large", f"the archive has {count} rows, the limit is {limits.ROWS}"
        )
    # The node that sends the rows would otherwise hold them twice, next to the old state.
    archive_tables = rows.offered_tables.get(restore, {})
    shared = share_records(kind, ((key, row) for key, row in records), archive_tables)
    table.bulk_load(share_with_live_table(table.kind, shared, rows.tables))
    rows.tables[STAGED + kind] = table


def _check_restore_in_progress(rows: StateRows, restore: object) -> None:
    active = get_active_restore(rows)
    if active is None or active[0] != restore:
        raise RuleViolation("conflict", "this restore is no longer in progress: start it again")


def _get_staged_tables(rows: StateRows) -> dict[str, Table]:
    """Return the staged tables, keyed by the names that they will have after the commit."""
    tables = ((k.removeprefix(STAGED), t) for k, t in rows.tables.items() if k.startswith(STAGED))
    return {kind: table for kind, table in tables if kind != RESTORE}


def _discard_staged_tables(rows: StateRows) -> None:
    for kind in [kind for kind in rows.tables if kind.startswith(STAGED)]:
        del rows.tables[kind]
