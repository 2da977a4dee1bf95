"""Watch limits: slow consumers are cut off between revisions and block no one."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from heroctl_core import limits
from heroctl_core.errors import (
    NodeFault,
    Overloaded,
    SlowConsumer,
)
from heroctl_core.services.catalogue import Catalogue
from tests.harness.watches import LONG_S, take_changes, wait_for_dispatch


@pytest.fixture(autouse=True)
def close_watches(catalogue: Catalogue) -> Iterator[None]:
    yield
    catalogue.watches.close()


def test_slow_consumer_gets_its_queue_and_then_an_error(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WATCH_QUEUE", 5)
    with catalogue.watches.open("jobs/") as slow, catalogue.watches.open("jobs/") as quick:
        for number in range(8):
            catalogue.jobs.put(f"job-{number}", {})
            assert [c.name for c in take_changes(quick, 1)] == [f"job-{number}"]
        assert len(slow.take()) == 5
        with pytest.raises(SlowConsumer, match="5 changes are waiting"):
            slow.take()
        assert slow.cursor == "1.5"
        with catalogue.watches.open("jobs/", since=slow.cursor) as again:
            assert [c.name for c in take_changes(again, 3)] == ["job-5", "job-6", "job-7"]


def test_cursor_inside_a_transaction_replays_the_whole_revision(catalogue: Catalogue) -> None:
    with catalogue.watches.open("jobs/") as watch:
        catalogue.transaction([catalogue.jobs.put_command(f"job-{n}", {}) for n in range(3)])
        assert watch.wait(LONG_S)
        [first] = watch.take(1)
        assert (first.revision, first.cursor, watch.cursor) == (1, "1.0", "1.0")
        second, last = watch.take()
        assert (second.cursor, last.cursor, watch.cursor) == ("1.0", "1.1", "1.1")
    with catalogue.watches.open("jobs/", since=first.cursor) as again:
        assert [c.name for c in take_changes(again, 3)] == ["job-0", "job-1", "job-2"]
    with catalogue.watches.open("jobs/job-1", since="1.0") as narrow:
        assert [c.cursor for c in take_changes(narrow, 1)] == ["1.1"]


def test_slow_consumer_is_cut_off_between_revisions(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WATCH_QUEUE", 4)
    with catalogue.watches.open("jobs/") as slow:
        for step in range(2):
            parts = [catalogue.jobs.put_command(f"job-{step}-{n}", {}) for n in range(3)]
            catalogue.transaction(parts)
        wait_for_dispatch(catalogue)
        assert len(slow.take()) == 3
        with pytest.raises(SlowConsumer):
            slow.take()
        with catalogue.watches.open("jobs/", since=slow.cursor) as again:
            assert [c.name for c in take_changes(again, 3)] == ["job-1-0", "job-1-1", "job-1-2"]


def test_replayed_changes_do_not_count_toward_the_queue_limit(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WATCH_QUEUE", 4)
    for number in range(20):
        catalogue.jobs.put(f"job-{number}", {})
    with catalogue.watches.open("jobs/", since="1.0") as watch:
        catalogue.jobs.put("live", {})
        wait_for_dispatch(catalogue)
        assert len(watch.take()) == 21


def test_batch_is_limited_in_bytes_but_never_empty(catalogue: Catalogue) -> None:
    with catalogue.watches.open("jobs/") as watch:
        for number in range(5):
            catalogue.jobs.put(f"job-{number}", {"filling": "x" * 1000})
        wait_for_dispatch(catalogue)
        assert [len(watch.take(most_bytes=size)) for size in (1, 1500, 10**6)] == [1, 2, 2]


def test_dispatcher_failure_ends_watches_and_is_logged(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    with catalogue.watches.open("jobs/") as watch:

        def fail(event: object) -> None:
            raise LookupError("a defect of ours")

        monkeypatch.setattr(catalogue.watches, "_dispatch_events_of_revision", fail)
        catalogue.jobs.put("web", {})
        assert watch.wait(LONG_S)
        with pytest.raises(NodeFault, match="a defect of ours"):
            watch.take()
    assert "the watch dispatcher failed" in caplog.text
    with pytest.raises(NodeFault):
        catalogue.watches.open("jobs/")


def test_number_of_watches_is_limited(
    catalogue: Catalogue, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WATCHERS", 3)
    first, *_ = [catalogue.watches.open("jobs/") for _ in range(3)]
    with pytest.raises(Overloaded, match="3 watchers"):
        catalogue.watches.open("nodes/")
    first.close()
    first.close()
    catalogue.watches.open("nodes/")


@pytest.mark.slow
def test_maximum_number_of_watches_each_see_a_change_once(catalogue: Catalogue) -> None:
    watches = [catalogue.watches.open("jobs/") for _ in range(limits.WATCHERS)]
    written = catalogue.jobs.put("web", {})
    assert {tuple(c.revision for c in take_changes(watch, 1)) for watch in watches} == {
        (written.revision,)
    }
    with pytest.raises(Overloaded, match=f"{limits.WATCHERS} watchers"):
        catalogue.watches.open("jobs/")


def test_watches_see_all_concurrent_writes_in_order(catalogue: Catalogue) -> None:
    with ThreadPoolExecutor(8) as pool:
        watches = [catalogue.watches.open("jobs/own-1" if n % 2 else "jobs/") for n in range(20)]
        for name in range(8):
            pool.submit(
                lambda name=name: [catalogue.jobs.put(f"own-{name}", {"i": i}) for i in range(30)]
            )
        for number, watch in enumerate(watches):
            changes = take_changes(watch, 30 if number % 2 else 240)
            revisions = [c.revision for c in changes]
            assert revisions == sorted(set(revisions))
            watch.close()
