"""A second copy of a state uses the objects of the first for its equal rows, and for no others."""

from __future__ import annotations

import pytest

from heroctl_core.state.sharing import share_rows, share_table
from heroctl_core.state.table_view import TableView
from heroctl_core.state.tables import Table

COUNT = 2000  # Most of a table's dicts get several rows.


def make_table(kind: str, *, changed: int = -1) -> TableView:
    """Return a table whose keys and rows are new objects."""
    table = Table(kind)
    table.bulk_load((f"key-{n}", b"row %d %d" % (n, n == changed)) for n in range(COUNT))
    return table.view()


def list_unshared_keys(records: list[tuple[str, bytes]], held: TableView) -> list[str]:
    held_ids = {(id(key), id(row)) for key, row in held.items()}
    return [key for key, row in records if (id(key), id(row)) not in held_ids]


@pytest.mark.parametrize("kind", ["jobs", "staged-jobs"])
@pytest.mark.parametrize("held_kind", ["jobs", "staged-jobs"])
def test_only_equal_rows_and_their_keys_are_shared(kind: str, held_kind: str) -> None:
    held = make_table(held_kind)
    rows = [(kind, key, row) for key, row in make_table(kind, changed=7).items()]
    rows += [(kind, "new", b""), ("settings", "key-1", b"row 1 0")]
    shared = list(share_rows(rows, {held_kind: held}))
    assert shared == rows
    assert list_unshared_keys([row[1:] for row in shared], held) == ["key-7", "new", "key-1"]


def test_shared_table_has_the_same_content() -> None:
    held = make_table("jobs")
    table = make_table("jobs", changed=7)
    shared = share_table(table, {"jobs": held})
    assert list(shared.items()) == list(table.items())
    assert (shared.count, shared.fingerprint) == (table.count, table.fingerprint)
    assert list_unshared_keys(list(shared.items()), held) == ["key-7"]
