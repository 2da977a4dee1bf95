"""How long a copy waits for its first rows, step by step, on a clock of the test's own."""

from __future__ import annotations

import threading
from collections.abc import Iterator

import pytest

from heroctl_core.cache import follower
from heroctl_core.cache.contents import CacheContents
from heroctl_core.cache.follower import INITIAL_LOAD_TIMEOUT_S, CacheUpdater
from heroctl_core.errors import NotApplied


class Silent:
    """A source whose stream the test tells itself."""

    def __init__(self) -> None:
        self.begun, self.closed = threading.Event(), threading.Event()

    def stream_into(self, contents: CacheContents[int], told: threading.Event) -> None:
        self.contents = contents
        self.begun.set()
        self.closed.wait()

    def wake(self) -> None:
        """Nobody sleeps."""

    def close(self) -> None:
        self.closed.set()


@pytest.fixture
def source() -> Iterator[Silent]:
    silent = Silent()
    yield silent
    silent.close()


def test_many_rows_may_take_long(source: Silent, monkeypatch: pytest.MonkeyPatch) -> None:
    """As long as some come; who hears nothing hears why after a while."""
    now_s = 0.0
    monkeypatch.setattr(follower, "seconds_since_boot", lambda: now_s)
    following = CacheUpdater("job", source)
    rows = 0
    for seconds in following.load_initial_rows():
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
    assert len(following.get_contents().rows) == 10


def test_who_hears_nothing_is_told_why(source: Silent, monkeypatch: pytest.MonkeyPatch) -> None:
    """Soon after the time that a call has."""
    now_s = 0.0
    monkeypatch.setattr(follower, "seconds_since_boot", lambda: now_s)
    following = CacheUpdater("job", source)
    with pytest.raises(NotApplied, match="no job rows were received within 15 s"):
        for seconds in following.load_initial_rows():
            now_s += seconds
    assert now_s < INITIAL_LOAD_TIMEOUT_S + 1
