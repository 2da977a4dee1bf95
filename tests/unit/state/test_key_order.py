"""The order of a table's keys: every view sees its own, and few changes cause no new sort."""

from __future__ import annotations

from itertools import product
from random import Random

import pytest

from heroctl_core.state import key_order, tables
from heroctl_core.state.isolation import CommittedState
from heroctl_core.state.key_order import KeyOrder
from heroctl_core.state.tables import Table
from tests.harness.injectors.interleaving import interrupt_at

LETTERS = ("", "a", "b", "\0", "é", "\ud7ff", "\U0010ffff")
KEYS = sorted({"".join(letters) for letters in product(LETTERS, repeat=3)})


@pytest.fixture
def sorts(monkeypatch):
    """Return a list that gains an item whenever all keys of a table are sorted."""
    calls = []
    sort = KeyOrder.sort
    monkeypatch.setattr(KeyOrder, "sort", lambda *args: calls.append(1) or sort(*args))
    return calls


def make_table(count):
    table = Table("jobs")
    table.bulk_load((f"job-{number:04}", b"row") for number in range(count))
    return table


@pytest.mark.parametrize("seed", [0])
def test_views_read_in_any_order_select_their_own_rows(monkeypatch, seed):
    monkeypatch.setattr(key_order, "_BLOCK_KEYS", 2)
    monkeypatch.setattr(key_order, "_UPDATE_KEYS", 7)
    random = Random(seed)
    table, rows, views = Table("jobs"), {}, []
    for number in range(12_000):
        key = random.choice(KEYS)
        if key in rows and random.random() < (0.99 if number % 4000 > 2000 else 0.4):
            assert table.delete(key) == rows.pop(key)
        elif key not in rows and number % 5000 == 700:
            table.bulk_load([(key, rows.setdefault(key, b"loaded"))])
        else:
            table.put(key, rows.setdefault(key, b"%d" % number))
        if random.random() < 0.03:
            views.append((table.view(), sorted(rows.items())))
        if views and random.random() < 0.03:
            view, held = views[random.choice([-1, random.randrange(len(views))])]
            prefix = random.choice(KEYS)[: random.randrange(3)]
            after, before = (random.choice([None, random.choice(KEYS)]) for _ in range(2))
            expected = [row for row in held if row[0].startswith(prefix)]
            assert view.count_with_prefix(prefix) == len(expected)
            expected = [row for row in expected if after is None or row[0] > after]
            if before is not None:
                expected = [row for row in reversed(expected) if row[0] < before]
            assert list(view.by_name(prefix, after, before)) == expected
    assert all(list(view.by_name()) == held for view, held in views)


def test_keys_are_sorted_once_although_the_table_changes_during_the_sort(sorts):
    table = make_table(2000)
    for number in range(5):
        view = table.view()
        table.put(f"job-00{number}x", b"row")
        assert view.count_with_prefix("job-00") == 100 + number
    assert len(sorts) == 1


def test_copies_of_a_table_share_one_sort_but_not_their_changes(sorts):
    """Otherwise each extension call that lists a few rows would sort all of them."""
    table = make_table(2000)
    for name in ("job-00x", "job-00y"):
        view = table.view()
        copy = Table.from_view(view)
        copy.put(name, b"row")
        assert [key for key, _ in copy.current_rows().by_name("job-00", "job-0099")] == [name]
    assert table.view().count_with_prefix("job-00") == 100
    assert len(sorts) == 1


def test_journal_and_an_unread_order_are_not_kept_forever():
    table = make_table(1)
    assert table.view().count_with_prefix("job") == 1
    for number in range(2 * tables._NOTED_KEYS):
        table.put(f"gone-{number}", b"row")
        table.delete(f"gone-{number}")
    assert table.journal.newest is None
    assert len(table.journal.notes[1]) <= 2 * tables._NOTED_KEYS + 1


def test_released_view_does_not_hide_rows_from_others():
    table = make_table(10)
    released = table.view()
    released.release(lambda: None)
    assert list(released.by_name()) == []
    assert len(list(table.view().by_name())) == 10


def test_peek_sees_a_whole_command_or_none_of_it():
    table = make_table(2)
    state = CommittedState({"jobs": table}, 0, 0)
    assert state.peek_range("jobs", "job", None, 9) is None  # The keys have yet to be sorted.
    results = []

    def rename_first_row():
        first, last = (key for key, _ in table.view().by_name())
        state.preserve_row("jobs", first)
        table.delete(first)
        state.preserve_row("jobs", last + "x")
        table.put(last + "x", b"row")
        state.publish({"jobs": table}, 0, 0)

    def peek():
        results.append(state.peek_range("jobs", "job", None, 9))

    for work, interruption in ((rename_first_row, peek), (peek, rename_first_row)):
        step = 1
        while interrupt_at(work, interruption, step):
            assert list(table.view().by_name()) == sorted(table.view().items())
            step += 1
    seen = {(total, *(row for _, row in rows)) for rows, total in filter(None, results)}
    assert seen == {(2, b"row", b"row")} and None in results


def test_peek_leaves_long_ranges_to_a_view():
    table = make_table(100)
    state = CommittedState({"jobs": table}, 0, 0)
    table.view().count_with_prefix("job")
    assert state.peek_range("jobs", "job", None, 1000) is None
    assert state.peek_range("jobs", "job", "job-0050", 1) == ([("job-0051", b"row")], 100)
