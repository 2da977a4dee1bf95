"""The timeout of a cache's initial load, with a simulated clock."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest

from heroctl_core.cache import follower
from heroctl_core.cache.contents import CacheContents
from heroctl_core.cache.follower import INITIAL_LOAD_TIMEOUT_S, CacheUpdater
from heroctl_core.errors import NotApplied, Overloaded
from tests.harness.injectors.refused_threads import refuse_threads


class ManualSource:
    """A cache source whose contents the test fills in."""

    def __init__(self) -> None:
        self.begun = threading.Event()
        self.closed = threading.Event()

    def stream_into(self, contents: CacheContents[int], reported: threading.Event) -> None:
        self.contents = contents
        self.begun.set()
        self.closed.wait()

    def wake(self) -> None:
        """Do nothing, because this source never sleeps."""

    def close(self) -> None:
        self.closed.set()


@pytest.fixture
def source() -> Iterator[ManualSource]:
    silent = ManualSource()
    yield silent
    silent.close()


def test_initial_load_continues_while_rows_arrive(
    source: ManualSource, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = 0.0
    monkeypatch.setattr(follower, "seconds_since_boot", lambda: now_s)
    updater = CacheUpdater("job", source)
    rows = 0
    for seconds in updater.load_initial_rows():
        assert source.begun.wait(10)
        now_s += seconds
        if rows == 0:
            source.contents.begin_reload()
        if rows < now_s / (INITIAL_LOAD_TIMEOUT_S / 2):
            source.contents.apply_change("", 9, f"job-{rows}", rows)
            rows += 1
        if rows == 10:
            source.contents.advance_to("1.9", 0.0)
    assert now_s > 4 * INITIAL_LOAD_TIMEOUT_S
    assert len(updater.get_contents().rows) == 10


def test_initial_load_times_out_if_no_rows_arrive(
    source: ManualSource, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = 0.0
    monkeypatch.setattr(follower, "seconds_since_boot", lambda: now_s)
    updater = CacheUpdater("job", source)
    with pytest.raises(NotApplied, match="no job rows were received within 15 s"):
        for seconds in updater.load_initial_rows():
            now_s += seconds
    assert now_s < INITIAL_LOAD_TIMEOUT_S + 1


def test_cache_that_nothing_would_update_is_refused(source: ManualSource) -> None:
    with refuse_threads("heroctl-copy"), pytest.raises(Overloaded):
        next(CacheUpdater("job", source).load_initial_rows())


def test_change_that_arrives_after_the_end_is_not_reported(source: ManualSource) -> None:
    names: list[str] = []
    updater = CacheUpdater("job", source, lambda name, _: names.append(name))
    contents = updater._contents
    contents.apply_change("1.1", 1, "before", 1)
    updater.end(NotApplied("closed"))
    contents.apply_change("1.2", 2, "after", 1)
    assert names == ["before"]
