"""One table: shards, copy on write, order, fingerprint."""

from __future__ import annotations

import gc
import sys
from collections.abc import Callable
from contextlib import suppress
from random import Random
from types import FrameType
from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.base.codec import shard_for_key
from heroctl_core.state import table_view
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.tables import Table, digest_sum, row_digest


def filled(count: int) -> Table:
    table = Table("jobs")
    for i in range(count):
        table.put(f"job-{i:04}", b"%d" % i)
    return table


def test_items_are_sorted_by_shard_and_key() -> None:
    """The order of archives: the shard's number, then the key."""
    keys = [key for key, _ in filled(500).view().items()]
    assert keys == sorted(keys, key=lambda key: (shard_for_key(key), key))
    assert len({shard_for_key(key) for key in keys}) > limits.SHARDS // 2


def test_items_come_whole_and_in_order_where_a_shard_is_sorted_in_steps(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each row once, also of the prefixes that begin or end in the middle of a step."""
    monkeypatch.setattr(table_view, "_STEP_KEYS", 2)
    view = filled(4000).view()
    names = sorted((f"job-{i:04}" for i in range(4000)), key=lambda key: (shard_for_key(key), key))
    for prefix in ("", "job-1", "job-12", "job-3999", "x"):
        expected = [name for name in names if name.startswith(prefix)]
        assert [key for key, _ in view.items(prefix)] == expected
    assert all(row == b"%d" % int(key[4:]) for key, row in view.items())


def test_by_name_is_sorted_by_key_over_all_shards() -> None:
    """The order of lists, from behind a key and with a prefix."""
    view = filled(500).view()
    keys = [f"job-{i:04}" for i in range(500)]
    assert [key for key, _ in view.by_name()] == keys
    assert [key for key, _ in view.by_name(after="job-0497")] == ["job-0498", "job-0499"]
    assert [key for key, _ in view.by_name("job-000", "job-0007")] == ["job-0008", "job-0009"]
    assert list(view.by_name("x")) == []
    assert [view.count_with_prefix(prefix) for prefix in ("", "job-000", "job-0499", "x")] == [
        500,
        10,
        1,
        0,
    ]


def test_lists_follow_what_came_and_went() -> None:
    """Every view lists its own rows, whoever sorted their keys, and a list before it or not."""
    random, table = Random(7), Table("jobs")
    rows: dict[str, bytes] = {}
    views = []
    for number in range(2000):
        key = f"job-{random.randrange(600)}"
        if key in rows and random.random() < 0.5:
            del rows[key]
            table.delete(key)
        else:
            rows[key] = b"%d" % number
            table.put(key, rows[key])
        if number % 100 == 0:
            views.append((table.view(), sorted(rows.items())))
            if number % 200 == 0:
                assert list(views[-1][0].by_name()) == views[-1][1]
    for view, expected in views:
        assert list(view.by_name()) == expected
        assert sorted(view.items()) == expected
        assert [*view.by_name("job-1")] == [row for row in expected if row[0].startswith("job-1")]


def test_a_page_sorts_only_what_changed_since_the_page_before() -> None:
    """Or a list would sort every row for each of its pages."""
    table = filled(2000)
    for _ in table.view().by_name():
        pass
    table.put("job-0001", b"another row under a key that is there")
    assert None not in [order.keys for order in table.view().orders]
    table.put("new", b"")
    table.delete("job-0002")
    assert [order.keys for order in table.view().orders].count(None) == 2


def interrupted(write: Callable[[], object], look: Callable[[], object], step: int) -> bool:
    """Whether `write` had so many steps: `look` came in between, as another thread would. Machine
    code has none."""
    left, before = step, sys.gettrace()

    def trace(frame: FrameType, event: str, _: object) -> Any:
        nonlocal left
        frame.f_trace_opcodes = True
        left -= event == "opcode"
        if not left:
            sys.settrace(None)
            look()
        return trace if left else None

    sys.settrace(trace)
    try:
        write()
    finally:
        sys.settrace(before)
    return not left


def test_who_looks_in_the_middle_of_a_write_changes_no_view() -> None:
    """Calls of extensions are tried on other threads. A dump or an archive must have every row."""
    machine = StateMachine()
    table = machine._rows.tables["jobs"]
    keys = [
        key
        for key in map("job-{}".format, range(999))
        if shard_for_key(key) == shard_for_key("job-0")
    ]
    table.bulk_load((key, b"row") for key in keys)

    def look() -> None:
        with suppress(KeyError):  # a row went meanwhile
            list(machine.current_rows("jobs").items())

    writes: dict[Callable[[], object], list[str]] = {
        lambda: table.delete("job-0"): sorted(keys[1:]),
        lambda: table.put("job-0", b"row"): sorted(keys),
    }
    for step in range(1, 1000):
        told = []
        for write, expected in writes.items():
            before, held = table.view(), sorted(key for part in table.parts for key in part)
            told.append(interrupted(write, look, step))
            assert [key for key, _ in before.items()] == held
            assert [key for key, _ in table.view().items()] == expected
        if not any(told):
            break
    else:
        pytest.fail("a write has no end")


def test_who_looks_meanwhile_sorts_only_what_has_changed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Or each call of an extension that lists some rows would sort all of them."""
    machine = StateMachine()
    table = machine._rows.tables["jobs"]
    table.bulk_load((f"job-{number}", b"row") for number in range(5000))
    assert table.view().count_with_prefix("job-49") == 111
    table.put("job-49x", b"row")
    parts: list[object] = []
    monkeypatch.setattr(table_view, "sorted", lambda p: parts.append(p) or sorted(p), raising=False)
    assert machine.current_rows("jobs").count_with_prefix("job-49") == 112
    assert len(parts) == 1


def test_a_dict_is_copied_only_while_a_view_lives() -> None:
    """A write copies the dict of a living view once, and none when the view is gone."""
    table = filled(10)
    number = next(i for i, part in enumerate(table.parts) if "job-0001" in part)
    first = table.parts[number]
    view = table.view()
    table.put("job-0001", b"new")
    copied = table.parts[number]
    assert copied is not first
    table.put("job-0001", b"newer")
    assert table.parts[number] is copied
    assert view.get("job-0001") == b"1"
    del view
    gc.collect()
    gone = table.view()
    del gone
    gc.collect()
    table.put("job-0001", b"newest")
    assert table.parts[number] is copied


def test_an_older_view_stays_whole_when_a_newer_one_goes() -> None:
    """Each view keeps what it saw, whatever happens to the others."""
    table = filled(1)
    old = table.view()
    table.put("job-0000", b"a")
    newer = table.view()
    table.put("job-0000", b"b")
    assert (old.get("job-0000"), newer.get("job-0000")) == (b"0", b"a")
    del newer
    gc.collect()
    table.delete("job-0000")
    assert old.get("job-0000") == b"0"
    assert (table.count, old.count) == (0, 1)


def test_the_fingerprint_does_not_depend_on_the_way() -> None:
    """Rows that came and went leave nothing behind; the empty table has 0."""
    one, two = Table("jobs"), Table("jobs")
    one.put("a", b"1")
    one.put("b", b"2")
    two.put("b", b"x")
    two.put("c", b"3")
    two.put("a", b"1")
    two.put("b", b"2")
    two.delete("c")
    assert one.fingerprint == two.fingerprint != 0
    two.delete("a")
    two.delete("b")
    assert two.fingerprint == 0


def test_fill_gives_the_table_that_puts_give() -> None:
    """Rows, count and fingerprint are the same, also when the table was filled before and holds
    more than one batch."""
    rows = [(f"job-{n}", b"row" * (n % 7)) for n in range(1200)]
    one, two = Table("jobs"), Table("jobs")
    for key, row in rows:
        one.put(key, row)
    two.bulk_load(rows[:700])
    two.bulk_load(iter(rows[700:]))
    assert two.count == one.count == 1200
    assert two.fingerprint == one.fingerprint
    assert list(two.view().items()) == list(one.view().items())


def test_fill_leaves_an_older_view_as_it_is() -> None:
    """A view shares shards with the table until they are written."""
    table = filled(3)
    view = table.view()
    before = list(view.items())
    table.bulk_load([("another", b"row")])
    assert list(view.items()) == before
    assert table.get("another") == b"row"


def test_fill_refuses_a_key_that_is_there() -> None:
    """A key that comes twice would be counted twice."""
    table = Table("jobs")
    with pytest.raises(ValueError, match="jobs web appears twice"):
        table.bulk_load([("web", b"1"), ("api", b"2"), ("web", b"3")])


def test_digest_sum_is_the_sum_of_the_row_digests() -> None:
    """The fast way over many rows gives what the slow one gives, whatever the keys are."""
    rows = [("", b""), ("web", b"row"), ("größe", b"x" * 1000), ("k" * 300, b"\0")]
    assert digest_sum("jobs", rows) == sum(row_digest("jobs", key, row) for key, row in rows)
    assert digest_sum("jobs", []) == 0


def test_row_digest_tells_kind_key_and_row_apart() -> None:
    """Moving a byte from one part to the next changes the digest; the value is fixed for ever."""
    digests = {
        row_digest("jobs", "ab", b"c"),
        row_digest("jobs", "a", b"bc"),
        row_digest("job", "sab", b"c"),
        row_digest("jobs", "abc", b""),
    }
    assert len(digests) == 4
    fixed = "2723274f9b9686658fbb4b612d05ad3706bc712d4c61e6969ca3bf513dadc1bf"
    assert f"{row_digest('jobs', 'web', b'row'):064x}" == fixed


def test_a_view_is_released_little_by_little() -> None:
    """Others get a turn after some dicts; the table and other views keep their rows."""
    table = filled(100)
    view, other = table.view(), table.view()
    turns: list[int] = []
    view.release(lambda: turns.append(len(view.parts)))
    assert len(turns) == limits.SHARDS
    assert turns[-1] == 0
    assert list(view.items()) == []
    assert len(list(other.items())) == table.count == 100
