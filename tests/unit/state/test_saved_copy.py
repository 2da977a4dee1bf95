"""The rows of a saved copy, and the calls that write them."""

from __future__ import annotations

import pytest

from heroctl_core import SnapshotHooks
from heroctl_core.base.codec import pack
from heroctl_core.state import saved_copy
from heroctl_core.state.extensions import CallStamp, Refusal
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.saved_copy import CHUNK_BYTES, CapturedData, Head
from heroctl_core.state.tables import Table

A, B, C = (bytes([number]) * CHUNK_BYTES for number in range(3))


def describe(data):
    return Head(saved_copy.list_chunk_keys(data), 0, False, 1)


def list_calls(data, writer=b"w"):
    head = describe(data)
    chunks = [saved_copy.encode_chunk(writer, chunk) for chunk in saved_copy.iter_chunks(data)]
    return [saved_copy.encode_begin(writer, head), *chunks, saved_copy.encode_commit(writer, head)]


def call(table, *payloads):
    for payload in payloads:
        changes = saved_copy.apply_call(table.view(), payload, CallStamp(1, 1, 1))
        if isinstance(changes, Refusal):
            return changes.reason
        for key, row in changes.items():
            if row is not None:
                table.put(key, row)
            elif table.get(key) is not None:
                table.delete(key)
    return None


def read(rows):
    return saved_copy.join_chunks(rows, saved_copy.read_head(rows))


@pytest.fixture
def table():
    table = Table("ext-shop")
    call(table, *list_calls(A + B))
    return table


@pytest.mark.parametrize("data", [b"", b"x", A, A + A + b"x", B + A], ids=len)
def test_commit_publishes_the_copy_and_deletes_everything_else(table, data):
    assert call(table, saved_copy.encode_outdate(), *list_calls(data)) is None
    assert read(table.view()) == data
    assert {key for key, _ in table.view().items()} == {"head", *describe(data).chunks}


def test_unfinished_save_leaves_the_old_copy_marked_as_outdated(table):
    call(table, *list_calls(C + b"x")[:-1])
    assert read(table.view()) == A + B and table.get(saved_copy.OUTDATED)


def test_rival_overtakes_a_save_and_keeps_only_the_chunks_that_it_needs(table):
    *started, commit = list_calls(C + b"x", b"first")
    call(table, *started, list_calls(C, b"second")[0])
    assert call(table, started[1]) == call(table, commit) == "conflict"
    assert table.view().count_with_prefix("chunk/") == 3
    assert call(table, list_calls(C, b"second")[-1]) is None and read(table.view()) == C


def test_malformed_calls_are_refused(table):
    begin, _, commit = list_calls(C)
    call(table, begin)
    before = table.fingerprint
    too_long = Head(describe(A).chunks * 257, 0, False, 1)
    for payload in (
        commit,
        saved_copy.encode_commit(b"w", too_long),
        pack(["commit", b"w", b"junk"]),
        pack(["chunk", b"w", A + b"x"]),
        pack(["other", b"w", None]),
    ):
        assert call(table, payload) == "invalid"
    assert table.fingerprint == before


@pytest.mark.parametrize("row", [None, b"", b"text", pack([1]), pack({"chunks": 5})])
def test_row_of_another_extension_is_not_a_head(row):
    assert saved_copy.decode_head(row) is None


def test_captured_data_changes_only_the_returned_view(table):
    table.put("foreign", b"row")
    view = StateMachine().view()
    view.tables["ext-shop"] = table.view()
    captured = CapturedData({"shop": (describe(B + C), B + C)}).add_to(view).tables["ext-shop"]
    assert (read(captured), captured.count, captured.get("foreign")) == (B + C, 4, b"row")
    assert read(view.tables["ext-shop"]) == A + B


@pytest.mark.parametrize(
    "wrong",
    [{"serialize": b""}, {"deserialize": None}, {"on_disk": "no"}, {"same_on_every_member": 1}],
    ids=str,
)
def test_invalid_argument_is_named(wrong):
    arguments = {"serialize": bytes, "deserialize": print, "on_disk": True}
    with pytest.raises(ValueError, match=f"extension shop: {next(iter(wrong))}"):
        SnapshotHooks("shop", **arguments | wrong)
