"""Tables: sharding, copy-on-write views, ordering and fingerprints."""

from __future__ import annotations

import gc
from collections.abc import Callable
from hashlib import sha256
from random import Random

import pytest

from heroctl_core import limits
from heroctl_core.base.codec import shard_for_key
from heroctl_core.state import table_view
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.tables import Table, row_digest, sum_row_digests
from tests.harness.injectors.interleaving import interrupt_at


def make_table(count: int) -> Table:
    table = Table("jobs")
    for i in range(count):
        table.put(f"job-{i:04}", b"%d" % i)
    return table


def test_items_are_sorted_by_shard_and_key() -> None:
    """Archives use this order."""
    keys = [key for key, _ in make_table(500).view().items()]
    assert keys == sorted(keys, key=lambda key: (shard_for_key(key), key))
    assert len({shard_for_key(key) for key in keys}) > limits.SHARDS // 2


def test_incrementally_sorted_shards_yield_every_row_in_order(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(table_view, "_STEP_KEYS", 2)
    view = make_table(4000).view()
    names = sorted((f"job-{i:04}" for i in range(4000)), key=lambda key: (shard_for_key(key), key))
    for prefix in ("", "job-1", "job-12", "job-3999", "x"):
        expected = [name for name in names if name.startswith(prefix)]
        assert [key for key, _ in view.items(prefix)] == expected
    assert all(row == b"%d" % int(key[4:]) for key, row in view.items())


def test_by_name_is_sorted_across_shards() -> None:
    view = make_table(500).view()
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


def test_each_view_lists_its_own_rows_after_random_changes() -> None:
    random = Random(7)
    table = Table("jobs")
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


def test_write_invalidates_only_the_order_of_its_shard() -> None:
    """Otherwise each snapshot would sort all rows."""
    table = make_table(2000)
    for _ in table.view().items():
        pass
    table.put("job-0001", b"another row under a key that is there")
    assert None not in [order.keys for order in table.view().orders]
    table.put("new", b"")
    table.delete("job-0002")
    assert [order.keys for order in table.view().orders].count(None) == 2


def test_read_during_a_write_corrupts_no_view() -> None:
    """Routes are checked on other threads, and snapshots must still have every row."""
    machine = StateMachine()
    table = machine._rows.tables["jobs"]
    keys = [
        key
        for key in map("job-{}".format, range(999))
        if shard_for_key(key) == shard_for_key("job-0")
    ]
    table.bulk_load((key, b"row") for key in keys)

    def read_rows() -> None:
        machine.copy_rows("jobs")

    writes: dict[Callable[[], object], list[str]] = {
        lambda: table.delete("job-0"): sorted(keys[1:]),
        lambda: table.put("job-0", b"row"): sorted(keys),
    }
    for step in range(1, 1000):
        was_interrupted = []
        for write, expected in writes.items():
            before = table.view()
            held = sorted(key for part in table.parts for key in part)
            was_interrupted.append(interrupt_at(write, read_rows, step))
            assert [key for key, _ in before.items()] == held
            assert [key for key, _ in table.view().items()] == expected
        if not any(was_interrupted):
            break
    else:
        pytest.fail("a write has no end")


def test_shard_is_copied_only_while_a_view_is_alive() -> None:
    table = make_table(10)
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


def test_older_view_survives_the_release_of_a_newer_one() -> None:
    table = make_table(1)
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


def test_fingerprint_depends_only_on_the_current_rows() -> None:
    one = Table("jobs")
    two = Table("jobs")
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


def test_bulk_load_is_equivalent_to_puts() -> None:
    rows = [(f"job-{n}", b"row" * (n % 7)) for n in range(1200)]
    one = Table("jobs")
    two = Table("jobs")
    for key, row in rows:
        one.put(key, row)
    two.bulk_load(rows[:700])
    two.bulk_load(iter(rows[700:]))
    assert two.count == one.count == 1200
    assert two.fingerprint == one.fingerprint
    assert list(two.view().items()) == list(one.view().items())


def test_bulk_load_does_not_change_an_older_view() -> None:
    table = make_table(3)
    view = table.view()
    before = list(view.items())
    table.bulk_load([("another", b"row")])
    assert list(view.items()) == before
    assert table.get("another") == b"row"


def test_bulk_load_rejects_a_duplicate_key() -> None:
    table = Table("jobs")
    with pytest.raises(ValueError, match="jobs web appears twice"):
        table.bulk_load([("web", b"1"), ("api", b"2"), ("web", b"3")])


def test_digest_sum_equals_the_sum_of_row_digests() -> None:
    rows = [("", b""), ("web", b"row"), ("größe", b"x" * 1000), ("k" * 300, b"\0")]
    assert sum_row_digests("jobs", rows) == sum(row_digest("jobs", key, row) for key, row in rows)
    assert sum_row_digests("jobs", []) == 0


def test_row_digest_separates_its_fields_and_is_stable() -> None:
    digests = {
        row_digest("jobs", "ab", b"c"),
        row_digest("jobs", "a", b"bc"),
        row_digest("job", "sab", b"c"),
        row_digest("jobs", "abc", b""),
    }
    assert len(digests) == 4
    fixed = "2723274f9b9686658fbb4b612d05ad3706bc712d4c61e6969ca3bf513dadc1bf"
    assert f"{row_digest('jobs', 'web', b'row'):064x}" == fixed


def test_view_is_released_incrementally() -> None:
    table = make_table(100)
    view = table.view()
    other = table.view()
    turns: list[int] = []
    view.release(lambda: turns.append(len(view.parts)))
    assert len(turns) == limits.SHARDS
    assert turns[-1] == 0
    assert list(view.items()) == []
    assert len(list(other.items())) == table.count == 100


@pytest.mark.parametrize("size", [0, 2036, 2037, 2038, 4084, 4085, 100_000])
def test_row_digest_is_the_sha256_of_the_whole_row(size: int) -> None:
    """Long rows are hashed in steps, which must not change any stored fingerprint."""
    row = bytes(number % 251 for number in range(size))
    assert row_digest("jobs", "a", row) == int.from_bytes(sha256(b"jobs\0\0\0\0\1a" + row).digest())


def test_table_allocates_a_dict_only_for_a_part_with_rows() -> None:
    table = make_table(2)
    assert len(set(map(id, table.parts))) == 3
    assert sum(map(len, table.parts)) == 2
