"""Tests for yielding the GIL during long work and for suspending garbage collection."""

from __future__ import annotations

import gc

import pytest

from heroctl_core import interpreter


def test_adaptive_pause_sleeps_more_while_others_are_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    sleeps: list[float] = []
    monkeypatch.setattr(interpreter.time, "sleep", sleeps.append)
    revision = 0
    pause = interpreter.AdaptivePause(lambda: revision)
    for _ in range(80):
        pause()
    assert len(sleeps) == 5
    sleeps.clear()
    for revision in range(1, 41):  # noqa: B007 – the pause looks at it
        pause()
        pause()
    assert len(sleeps) == 80
    assert min(sleeps) >= 0.0001
    for _ in range(80):
        pause()
    assert len(sleeps) == 80 + 14 + 5


def test_gc_is_reenabled_after_an_error() -> None:
    with pytest.raises(LookupError), interpreter.suspend_gc():
        assert not gc.isenabled()
        raise LookupError
    assert gc.isenabled()
