"""Structures that grow with writes use little memory, and do not slow garbage collection."""

from __future__ import annotations

import gc
import random
import tracemalloc
from collections.abc import Iterator

import pytest

from heroctl_core import limits
from heroctl_core.base.codec import pack, unpack
from heroctl_core.state import requests
from heroctl_core.state.commands import PutJob
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.events import Event, WatchHistory
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp
from heroctl_core.state.requests import RequestTable

NOW_MS = 1_800_000_000_000


@pytest.fixture
def traced() -> Iterator[None]:
    tracemalloc.start()
    yield
    tracemalloc.stop()


def make_event(revision: int) -> Event:
    row = pack({"revision": revision, "spec": {"image": "shop/web:2", "note": "text " * 40}})
    return (revision, "jobs", f"jöb-{revision % 2000}", row, revision % 7 == 0)


@pytest.mark.slow
@pytest.mark.usefixtures("traced")
def test_watch_history_keeps_similar_events_compressed() -> None:
    history = WatchHistory()
    count = 20_000
    for revision in range(1, count + 1):
        history.extend([make_event(revision)])
    assert tracemalloc.get_traced_memory()[0] < 120 * count


def test_compressed_events_are_unchanged_and_shared_between_readers() -> None:
    history = WatchHistory()
    expected = [make_event(revision) for revision in range(1, 6001)]
    for event in expected:
        history.extend([event])
    first = history.read_after(0, 10**6)
    assert first == expected
    assert first[0] is not expected[0]
    assert history.read_after(0, 1)[0] is first[0]
    for revision in range(6001, 8001):
        history.extend([make_event(revision)])
    assert history.read_after(0, 1)[0] is not first[0]  # Later writes released the decoded events.


@pytest.mark.slow
@pytest.mark.parametrize("table", ["jobs", "secrets", "ext-heroctl-settings"])
@pytest.mark.usefixtures("traced")
def test_watch_history_does_not_keep_the_earlier_versions_in_each_row(table: str) -> None:
    history = WatchHistory()
    count = 10_000
    rng = random.Random(1)
    for revision in range(1, count + 1):
        row = pack({"history": [rng.randbytes(1000)], "value": rng.randbytes(100)})
        history.extend([(revision, table, "key", row, False)])
    assert tracemalloc.get_traced_memory()[0] < 300 * count
    assert len(history.read_after(0, 10**6)) == count


def test_old_events_keep_every_field_but_the_earlier_versions() -> None:
    machine = StateMachine()
    rows = []
    for number in range(1, 3001):
        put = PutJob("web", pack({"history": number}), {"history": "label"}, None)
        envelope = Envelope(number.to_bytes(16), NOW_MS, "operator", "test", put)
        machine.apply(encode(envelope), Stamp(number, NOW_MS))
        rows.append(unpack(machine.get("jobs", "web") or b""))
    events = machine.history.read_after(0, 10**6)
    assert "history" not in unpack(events[20][3])
    for event, row in zip(events, rows, strict=True):
        assert unpack(event[3]) | {"history": None} == row | {"history": None}


def test_old_events_of_an_extension_keep_a_field_named_history() -> None:
    history = WatchHistory()
    row = pack({"history": "of the application"})
    expected = [(revision, "ext-notes", "key", row, False) for revision in range(1, 5001)]
    for event in expected:
        history.extend([event])
    assert history.read_after(0, 10**6) == expected


@pytest.mark.slow
@pytest.mark.usefixtures("traced")
def test_request_table_uses_few_bytes_per_request() -> None:
    table = RequestTable()
    count = 20_000
    for number in range(count):
        table.record(number.to_bytes(16), NOW_MS + number, NOW_MS + number, Applied(number))
    assert tracemalloc.get_traced_memory()[0] < 48 * count


@pytest.mark.parametrize("capacity", [5, 1024, 2500])
def test_request_table_and_its_copy_keep_the_newest_outcomes_in_order(
    monkeypatch: pytest.MonkeyPatch, capacity: int
) -> None:
    monkeypatch.setattr(limits, "REQUEST_IDS", capacity)
    table = RequestTable()
    rng = random.Random(capacity)
    outcomes: dict[bytes, Outcome] = {}
    entries: list[list[object]] = []
    for number in range(6000):
        if number == 4000:
            copy = table.copy()
        request_id = rng.randbytes(16)
        is_applied = rng.random() < 0.8
        outcomes[request_id] = Applied(number) if is_applied else Rejected("invalid", "no", number)
        entries.append([request_id, NOW_MS, number, *(() if is_applied else ("invalid", "no"))])
        table.record(request_id, NOW_MS, NOW_MS, outcomes[request_id])
    assert copy.to_bytes() == pack([NOW_MS, entries[4000 - capacity : 4000]])
    assert table.to_bytes() == pack([NOW_MS, entries[-capacity:]])
    expected = [None] * (6000 - capacity) + [*outcomes.values()][-capacity:]
    for candidate in table, RequestTable.from_bytes(table.to_bytes()):
        assert [candidate.get_outcome(request_id) for request_id in outcomes] == expected


def test_request_id_does_not_match_across_two_records(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(requests, "_BUCKETS", 1)
    table = RequestTable()
    overlapping = b"a" * 8 + (1).to_bytes(8)
    table.record(b"a" * 16, NOW_MS, NOW_MS, Applied(1))
    assert table.get_outcome(overlapping) is None
    table.record(overlapping, NOW_MS, NOW_MS, Applied(2))
    assert table.get_outcome(overlapping) == Applied(2)


WRITES = 20_000


def count_gc_references(root: object) -> int:
    """Count the references that a full collection follows from `root`.

    Dicts are excluded, because Python 3.14 follows them regardless of their content.
    """
    for _ in range(3):  # A collection untracks tuples whose items are untracked.
        gc.collect()
    seen = {id(root)}
    waiting = [root]
    count = 0
    while waiting:
        referents = gc.get_referents(waiting.pop())
        count += len(referents)
        for item in referents:
            if gc.is_tracked(item) and not isinstance(item, type | dict) and id(item) not in seen:
                seen.add(id(item))
                waiting.append(item)
    return count


def test_watch_history_has_few_tracked_references() -> None:
    history = WatchHistory()
    for revision in range(1, WRITES + 1):
        history.extend([(revision, "jobs", f"job-{revision}", b"row", False)])
    assert count_gc_references(history) < WRITES / 10


def test_request_table_has_few_tracked_references() -> None:
    requests = RequestTable()
    for number in range(1, WRITES + 1):
        requests.record(number.to_bytes(16), 1000, 1000, Applied(number))
    assert len(requests) == WRITES
    assert count_gc_references(requests) < WRITES / 10
