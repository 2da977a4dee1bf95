"""The judge of a run with faults: it finds every kind of lie."""

from __future__ import annotations

from tests.harness.call_history import CallHistory, make_unknown_write
from tests.harness.linearizability import Kind, Operation


def put(value: int, at: float, revision: int) -> Operation:
    return Operation(Kind.PUT, value, at, at + 1, revision=revision)


def read(value: int | None, at: float) -> Operation:
    return Operation(Kind.READ, value, at, at + 1)


def test_a_true_history_has_no_violation() -> None:
    """Writes in the order of their revisions, reads that show the newest one."""
    history = CallHistory()
    for operation in (put(1, 0, 1), read(1, 2), put(2, 4, 2), read(2, 6)):
        history.record_operation("web", operation)
    history.record_write("node-1", 0.0, "kept-1", 3, once=True)
    assert history.check_linearizability(history.list_contended_keys(), {"web": 2}) == 0
    assert history.count_lost_writes("node-1", {"web", "kept-1"}) == 0
    assert history.violations == []


def test_a_stale_read_is_found() -> None:
    """A read that ignores a write which was acknowledged before it began."""
    history = CallHistory()
    for operation in (put(1, 0, 1), put(2, 2, 2), read(1, 4)):
        history.record_operation("web", operation)
    assert history.check_linearizability(["web"]) == 1
    assert history.violations == ["what clients saw of web is not linearizable"]
    assert [
        line.split("(")[0].strip() for line in history.format_failed_histories().splitlines()
    ] == [*("web", "Operation", "Operation", "Operation")]


def test_a_lost_write_is_found() -> None:
    """The state at the end does not show what was acknowledged: the newest value of a contended
    key, or a key that was written once."""
    history = CallHistory()
    history.record_operation("web", put(1, 0, 1))
    history.record_operation("web", put(2, 2, 2))
    history.record_write("node-1", 0.0, "kept-1", 3, once=True)
    assert history.check_linearizability(["web"], {"web": 1}) == 1
    assert history.count_lost_writes("node-2", {"web"}) == 1
    assert len(history.violations) == 2


def test_a_write_of_unknown_outcome_may_be_there_or_not() -> None:
    """Nobody was told anything, so both ends are true."""
    history = CallHistory()
    history.record_operation("web", put(1, 0, 1))
    history.record_operation("web", make_unknown_write(Kind.PUT, 2, 2.0))
    assert history.check_linearizability(["web"], {"web": 1}) == 0
    assert history.check_linearizability(["web"], {"web": 2}) == 0
    assert history.check_linearizability(["web"], {"web": 3}) == 1


def test_a_write_that_was_refused_and_is_there_is_found() -> None:
    """NotApplied means: certainly not."""
    history = CallHistory()
    history.refused_keys.add("kept-1")
    assert history.count_lost_writes("node-1", {"kept-1"}) == 0
    assert history.violations != []


def test_a_revision_that_was_told_for_two_writes_is_found() -> None:
    """Each write has its own; the same one again is the answer to a repeated request."""
    history = CallHistory()
    history.record_write("node-1", 0.0, "a", 5, once=True)
    history.record_write("node-2", 0.0, "a", 5, once=True)
    assert history.violations == []
    history.record_write("node-2", 0.0, "b", 5, once=True)
    assert history.violations == ["revision 5 was returned for b and for a"]


def test_the_longest_silence_is_between_two_acknowledgements() -> None:
    """Also the time until the first one counts."""
    history = CallHistory(acknowledged_s=[12.0, 13.0, 18.0, 19.0])
    assert history.longest_write_gap_s(11.0) == 5.0
    assert history.longest_write_gap_s(4.0) == 8.0
