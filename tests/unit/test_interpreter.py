"""How long work beside others gives way, and that Python's collector is left as it was."""

from __future__ import annotations

import gc

import pytest

from heroctl_core import interpreter


def test_short_steps_rest_while_others_are_busy(monkeypatch: pytest.MonkeyPatch) -> None:
    """At each step while something moves, and for some steps after; else they hand over now and
    then, for a rest costs more than a step."""
    rests: list[float] = []
    monkeypatch.setattr(interpreter.time, "sleep", rests.append)
    revision = 0
    pause = interpreter.AdaptivePause(lambda: revision)
    for _ in range(80):
        pause()
    assert len(rests) == 5
    rests.clear()
    for revision in range(1, 41):  # noqa: B007 – the pause looks at it
        pause()
        pause()
    assert len(rests) == 80
    assert min(rests) >= 0.0001
    for _ in range(80):
        pause()
    assert len(rests) == 80 + 14 + 5


def test_the_collector_works_again_afterwards() -> None:
    """Also after an error."""
    with pytest.raises(LookupError), interpreter.suspend_gc():
        assert not gc.isenabled()
        raise LookupError
    assert gc.isenabled()
