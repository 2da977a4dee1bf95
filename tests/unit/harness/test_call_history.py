"""Tests that CallHistory detects every kind of consistency violation."""

from __future__ import annotations

from tests.harness.stress.call_history import CallHistory, make_unknown_write
from tests.harness.stress.linearizability import Kind, Operation


def put(value: int, at: float, revision: int) -> Operation:
    return Operation(Kind.PUT, value, at, at + 1, revision=revision)


def read(value: int | None, at: float) -> Operation:
    return Operation(Kind.READ, value, at, at + 1)


def test_valid_history_has_no_violation() -> None:
    history = CallHistory()
    for operation in (put(1, 0, 1), read(1, 2), put(2, 4, 2), read(2, 6)):
        history.record_operation("web", operation)
    history.record_write("node-1", 0.0, "kept-1", 3, once=True)
    assert history.check_linearizability(history.list_contended_keys(), {"web": 2}) == 0
    assert history.count_lost_writes("node-1", {"web", "kept-1"}) == 0
    assert history.violations == []


def test_stale_read_is_detected() -> None:
    history = CallHistory()
    for operation in (put(1, 0, 1), put(2, 2, 2), read(1, 4)):
        history.record_operation("web", operation)
    assert history.check_linearizability(["web"]) == 1
    assert history.violations == ["what clients saw of web is not linearizable"]
    assert [
        line.split("(")[0].strip() for line in history.format_failed_histories().splitlines()
    ] == [*("web", "Operation", "Operation", "Operation")]


def test_lost_write_is_detected() -> None:
    history = CallHistory()
    history.record_operation("web", put(1, 0, 1))
    history.record_operation("web", put(2, 2, 2))
    history.record_write("node-1", 0.0, "kept-1", 3, once=True)
    assert history.check_linearizability(["web"], {"web": 1}) == 1
    assert history.count_lost_writes("node-2", {"web"}) == 1
    assert len(history.violations) == 2


def test_unknown_write_may_or_may_not_be_applied() -> None:
    history = CallHistory()
    history.record_operation("web", put(1, 0, 1))
    history.record_operation("web", make_unknown_write(Kind.PUT, 2, 2.0))
    assert history.check_linearizability(["web"], {"web": 1}) == 0
    assert history.check_linearizability(["web"], {"web": 2}) == 0
    assert history.check_linearizability(["web"], {"web": 3}) == 1


def test_refused_write_that_was_applied_is_detected() -> None:
    history = CallHistory()
    history.refused_keys.add("kept-1")
    assert history.count_lost_writes("node-1", {"kept-1"}) == 0
    assert history.violations != []


def test_revision_returned_for_two_writes_is_detected() -> None:
    history = CallHistory()
    history.record_write("node-1", 0.0, "a", 5, once=True)
    history.record_write("node-2", 0.0, "a", 5, once=True)
    assert history.violations == []
    history.record_write("node-2", 0.0, "b", 5, once=True)
    assert history.violations == ["revision 5 was returned for b and for a"]


def test_longest_write_gap_includes_the_initial_wait() -> None:
    history = CallHistory(acknowledged_s=[12.0, 13.0, 18.0, 19.0])
    assert history.longest_write_gap_s(11.0) == 5.0
    assert history.longest_write_gap_s(4.0) == 8.0
