"""The watch history: ordered, bounded, and read in whole revisions during writes."""

from __future__ import annotations

import threading

import pytest

from heroctl_core import limits
from heroctl_core.state import events
from heroctl_core.state.commands import AppendMetrics, Command, DeleteJob, PutJob, PutKeyring
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.events import Event, WatchHistory
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp

ALL = 10**6


def event(revision: int, key: str = "x", row: bytes = b"row") -> Event:
    return (revision, "jobs", key, row, False)


def make_history(count: int, *, of_each: int = 1) -> WatchHistory:
    history = WatchHistory()
    for revision in range(1, count + 1):
        history.extend([event(revision, f"job-{number}") for number in range(of_each)])
    return history


def apply(machine: StateMachine, command: Command, number: int) -> Outcome:
    request_id = number.to_bytes(16)
    return machine.apply(
        encode(Envelope(request_id, 1000, "operator", "test", command)), Stamp(number, 1000)
    )


@pytest.mark.parametrize("after", [0, 1, 999, 1000, 1001, 2499, 2500, 2501])
def test_read_after_returns_later_events_across_chunks(after: int) -> None:
    history = make_history(2500)
    assert [e[0] for e in history.read_after(after, ALL)] == list(range(after + 1, 2501))
    assert [e[0] for e in history.read_after(after, 7)] == list(range(after + 1, 2501))[:7]


def test_read_never_splits_a_revision() -> None:
    """A cursor names a revision, so the rest of a split one would be lost."""
    history = make_history(300, of_each=5)
    assert len(history) == 1500
    result = history.read_after(0, 7)
    assert [e[0] for e in result] == [1] * 5 + [2] * 5
    assert [e[0] for e in history.read_after(298, 1)] == [299] * 5


@pytest.mark.parametrize(("name", "limit"), [("WATCH_EVENTS", 3000), ("WATCH_BYTES", 3000 * 8)])
def test_oldest_events_are_dropped_by_count_and_by_bytes(
    monkeypatch: pytest.MonkeyPatch, name: str, limit: int
) -> None:
    monkeypatch.setattr(limits, name, limit)
    history = make_history(10_000)
    assert len(history) <= 3000 + events._CHUNK_EVENTS
    assert history.floor >= 10_000 - 3000 - events._CHUNK_EVENTS
    assert [e[0] for e in history.read_after(history.floor, ALL)] == [
        *range(history.floor + 1, 10_001)
    ]
    assert history.read_after(0, 1)[0][0] == history.floor + 1


def test_large_events_are_dropped_before_a_chunk_fills(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "WATCH_BYTES", 64_000)
    history = WatchHistory()
    for revision in range(1, 200):
        history.extend([event(revision, "x", bytes(2000))])
    assert len(history) * 2000 <= 64_000 + 3 * 64_000 // 16
    assert [e[0] for e in history.read_after(history.floor, ALL)] == [
        *range(history.floor + 1, 200)
    ]


def test_concurrent_reader_misses_no_event() -> None:
    history = WatchHistory()
    last = 20_000

    def write() -> None:
        for revision in range(1, last + 1):
            history.extend([event(revision, "a"), event(revision, "b")])

    writer = threading.Thread(target=write)
    writer.start()
    seen = 0
    total = 0
    while seen < last:
        batch = history.read_after(seen, 100)
        revisions = [e[0] for e in batch]
        if batch:
            assert revisions[::2] == revisions[1::2] == list(range(seen + 1, revisions[-1] + 1))
            seen = revisions[-1]
            total = total + len(batch)
    writer.join()
    assert total == 2 * last


def test_only_applied_changes_produce_events() -> None:
    """A put carries the new row and a delete carries the old one."""
    machine = StateMachine()
    put = PutJob("web", b"\x80", {})
    assert isinstance(apply(machine, put, 1), Applied)
    assert isinstance(apply(machine, put, 1), Applied), "the same request"
    assert isinstance(apply(machine, PutJob("web", b"\x80", {}, 7), 2), Rejected)
    row = machine.get("jobs", "web")
    assert isinstance(apply(machine, DeleteJob("web"), 3), Applied)
    assert machine.history.read_after(0, ALL) == [
        (1, "jobs", "web", row, False),
        (2, "jobs", "web", row, True),
    ]


def test_keyring_and_metrics_produce_no_events() -> None:
    """The keyring is secret, and samples would push all other events out."""
    machine = StateMachine()
    assert isinstance(apply(machine, PutKeyring(b"wrapped"), 1), Applied)
    append = AppendMetrics([["cpu", {}, [[1000, 1.0]]]])
    assert isinstance(apply(machine, append, 2), Applied)
    assert machine.history.read_after(0, ALL) == []


def test_load_starts_a_new_history() -> None:
    """Watchers detect the load because the history is a new object."""
    machine = StateMachine()
    apply(machine, PutJob("web", b"\x80", {}), 1)
    before = machine.history
    machine.load([], revision=40, epoch=2, time_ms=1000)
    assert machine.history is not before
    assert (machine.history.floor, len(machine.history)) == (40, 0)
