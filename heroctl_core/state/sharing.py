"""Let two copies of a state use the same objects for their equal rows.

A restore or a received Raft snapshot builds a second state next to one that the process already
holds. Only bytes that compare equal are reused, so the result never depends on the other copy, and
every hash is still computed from the rows that are kept.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from itertools import groupby
from operator import itemgetter

from .key_order import KeyJournal
from .table_view import TableView, build_sorted_key_caches, part_index_for_key
from .tables import STAGED, Table

_Records = Iterable[tuple[str, bytes]]


def share_records(kind: str, records: _Records, held: Mapping[str, TableView]) -> _Records:
    """Return the keys and rows of one table, using the objects in `held` where they are equal.

    A staged table and the table that it will replace count as the same table.
    """
    name = kind.removeprefix(STAGED)
    for table in (held.get(name), held.get(STAGED + name)):
        if table is not None and table.count:
            records = _replace_equal_records(records, table)
    return records


def share_with_live_table(kind: str, records: _Records, tables: Mapping[str, Table]) -> _Records:
    """Return the records of the staged table `kind`, using the equal objects of the live table.

    Rows that a restore does not change then stay where they are. Python rarely returns the memory
    of small objects, so replacing them with equal copies would leave the process a state larger.
    """
    name = kind.removeprefix(STAGED)
    if (live := tables.get(name)) is None:
        return records
    return _replace_equal_records(records, live.current_rows())


def share_rows(
    rows: Iterable[tuple[str, str, bytes]], held: Mapping[str, TableView]
) -> Iterator[tuple[str, str, bytes]]:
    """Yield each (kind, key, row), using the objects in `held` where they are equal."""
    for kind, table_rows in groupby(rows, itemgetter(0)):
        for key, row in share_records(kind, map(itemgetter(1, 2), table_rows), held):
            yield kind, key, row


def share_table(table: TableView, held: Mapping[str, TableView]) -> TableView:
    """Return a copy of `table` that uses the objects in `held` where they are equal."""
    parts = [dict(share_records(table.kind, part.items(), held)) for part in table.parts]
    return replace(table, parts=parts, orders=build_sorted_key_caches(), _journal=KeyJournal())


def _replace_equal_records(records: _Records, table: TableView) -> Iterator[tuple[str, bytes]]:
    orders = table.orders or build_sorted_key_caches()
    for key, row in records:
        part_index = part_index_for_key(key)
        part = table.parts[part_index]
        held_row = part.get(key)
        if held_row is None or held_row != row:
            yield key, row
            continue
        # The key is reused too. Python cannot return the memory of a million freed keys that lie
        # between rows that stay. A dict does not give out its key objects, but their cache does.
        keys = orders[part_index].get_or_sort(part)
        yield keys[bisect_left(keys, key)], held_row
