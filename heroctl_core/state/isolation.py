"""Show other threads only the effects of finished commands.

Transactions, extension calls and access control commands write into the live tables before they
can be rejected, and then undo their writes. A thread that read those tables directly could see a
row that is never committed, or half of a transaction.

The apply thread therefore records each row in a checkpoint before it changes the row, and readers
prefer the recorded value. One assignment starts a new checkpoint when the command has ended. There
is no lock, so readers never wait and never delay the apply thread.
"""

from __future__ import annotations

import zlib
from itertools import chain
from typing import Final

from .table_view import PART_COUNT, Part, part_index_for_key
from .tables import Table

_PEEK_ROWS: Final = 32


class TableTotals:
    """The number of rows of a table, their fingerprint, and the extension version that wrote it."""

    __slots__ = ("count", "fingerprint", "version")

    def __init__(self, count: int, fingerprint: int, version: int) -> None:
        self.count = count
        self.fingerprint = fingerprint
        self.version = version


_NO_TOTALS: Final = TableTotals(0, 0, 0)


class Checkpoint:
    """The state after a finished command: the live tables, and what has been replaced in them."""

    __slots__ = ("epoch", "old_rows", "old_totals", "revision", "tables")

    def __init__(self, tables: dict[str, Table], revision: int, epoch: int) -> None:
        self.tables = tables
        self.revision = revision
        self.epoch = epoch
        self.old_rows: dict[tuple[str, str], bytes | None] = {}  # None if the row did not exist
        self.old_totals: dict[str, TableTotals] = {}


class CommittedState:
    """The state as the last finished command left it.

    Any thread may read it. Only the apply thread may call `preserve_*` and `publish`.

    Each read looks at the live table first and at the checkpoint second, the reverse of the
    writer's order, so it finds the old value of any change that it saw. It repeats if a command
    ended meanwhile, because the next command records its changes in another checkpoint.
    """

    __slots__ = ("checkpoint",)

    def __init__(self, tables: dict[str, Table], revision: int, epoch: int) -> None:
        self.checkpoint = Checkpoint(tables, revision, epoch)

    def preserve_row(self, kind: str, key: str) -> None:
        """Keep a row and its table's totals for readers. Call this before changing the row."""
        self.preserve_totals(kind)
        checkpoint = self.checkpoint
        checkpoint.old_rows.setdefault((kind, key), checkpoint.tables[kind].get(key))

    def preserve_rows(self, kind: str, rows: Part) -> None:
        """Keep `rows` for readers. Call this before the current command first changes them."""
        self.preserve_totals(kind)
        self.checkpoint.old_rows.update({(kind, key): row for key, row in rows.items()})

    def preserve_totals(self, kind: str) -> None:
        """Keep a table's totals for readers. Call this before changing them."""
        checkpoint = self.checkpoint
        if kind not in checkpoint.old_totals:
            checkpoint.old_totals[kind] = _read_totals(checkpoint.tables[kind])

    def publish(self, tables: dict[str, Table], revision: int, epoch: int) -> None:
        """Show all changes of the current command to readers at the same moment."""
        self.checkpoint = Checkpoint(tables, revision, epoch)

    def get(self, kind: str, key: str) -> bytes | None:
        """Return one encoded row, or None."""
        while True:
            checkpoint = self.checkpoint
            try:  # `Table.get` is inlined, because every stale read takes this path.
                row = checkpoint.tables[kind].parts[zlib.crc32(key.encode()) % PART_COUNT].get(key)
            except KeyError:  # This node has neither the extension nor any of its rows.
                row = None
            if checkpoint.old_rows:
                row = checkpoint.old_rows.get((kind, key), row)
            if self.checkpoint is checkpoint:
                return row

    def get_totals(self, kind: str) -> TableTotals:
        """Return the totals of a table. An extension that has never written has no rows."""
        while True:
            checkpoint = self.checkpoint
            table = checkpoint.tables.get(kind)
            live_totals = _NO_TOTALS if table is None else _read_totals(table)
            totals = checkpoint.old_totals.get(kind, live_totals)
            if self.checkpoint is checkpoint:
                return totals

    def peek_range(
        self, kind: str, prefix: str, after: str | None, limit: int
    ) -> tuple[list[tuple[str, bytes]], int] | None:
        """Return the first rows of a key range, and the number of all rows under `prefix`.

        They are from one revision. The result is None if that cannot be done quickly, because there
        are many rows, the keys have yet to be sorted, or a command has interfered.
        """
        checkpoint = self.checkpoint
        table = checkpoint.tables[kind]
        order = table.journal.derive_order(table.change_count, table.get, _PEEK_ROWS)
        if order is None:
            return None
        span = order.find_range(prefix, after)[:limit]
        keys = () if len(span) > _PEEK_ROWS else chain.from_iterable(order.iter_slices(span))
        rows = [(key, table.get(key) or b"") for key in keys]
        if kind in checkpoint.old_totals or self.checkpoint is not checkpoint:
            return None
        table.journal.keep(order)
        total = len(span) if after is None and len(span) < limit else len(order.find_range(prefix))
        return (rows, total) if len(rows) == len(span) else None

    def copy_rows(self, kind: str) -> dict[str, bytes]:
        """Return the rows of a table. Each is committed, but they may be of different revisions."""
        rows: Part = {}
        # One part at a time, because a copy of a large table could be repeated without end.
        for part_index in range(PART_COUNT):
            rows.update(self._copy_part(kind, part_index))
        return rows

    def _copy_part(self, kind: str, part_index: int) -> Part:
        while True:
            checkpoint = self.checkpoint
            part = checkpoint.tables[kind].parts[part_index].copy()
            old_rows = checkpoint.old_rows.copy()
            if self.checkpoint is checkpoint:
                break
        for (old_kind, key), row in old_rows.items():
            if old_kind != kind or part_index_for_key(key) != part_index:
                continue
            if row is None:
                part.pop(key, None)
            else:
                part[key] = row
        return part


def _read_totals(table: Table) -> TableTotals:
    return TableTotals(table.count, table.fingerprint, table.version)
