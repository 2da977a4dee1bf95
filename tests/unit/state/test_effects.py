"""Nodes whose calls missed their conditions get turns, in log order."""

from __future__ import annotations

from heroctl_core.state.commands import CommitEffects
from heroctl_core.state.effects import Turns


def record(turns: Turns, origin: bytes, now_ms: int, *, is_stale: bool, turn_ms: int = 100) -> None:
    effects = CommitEffects("t", 1, [], None, None, [], None, 0, None, origin, turn_ms)
    turns.record(effects, now_ms, is_stale=is_stale)


def list_starts(turns: Turns) -> list[int]:
    return [turns.find_start_ms(origin) for origin in (b"a", b"b", b"c")]


def test_nodes_wait_for_those_that_were_stale_before_them() -> None:
    turns = Turns()
    record(turns, b"a", 1000, is_stale=True)
    record(turns, b"b", 1010, is_stale=True)
    assert list_starts(turns) == [0, 1100, 1200]
    record(turns, b"a", 1020, is_stale=False)
    assert list_starts(turns) == [1120, 0, 1120]
    record(turns, b"b", 1030, is_stale=False)
    assert list_starts(turns) == [0, 0, 0]


def test_turn_of_a_stopped_node_ends_after_three_seconds_at_most() -> None:
    turns = Turns()
    record(turns, b"a", 1000, is_stale=True, turn_ms=60_000)
    assert list_starts(turns) == [0, 4000, 4000]
    record(turns, b"b", 4000, is_stale=True)
    assert list_starts(turns) == [4100, 0, 4100]
