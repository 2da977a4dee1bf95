"""Tests for the clock on which a leader measures silence."""

from __future__ import annotations

import pytest

from heroctl_core.raft.health.listening import ListeningClock


@pytest.mark.parametrize(
    ("times_s", "readings_s"),
    [
        pytest.param([50, 51, 53], [0, 1, 3], id="running"),
        pytest.param([50, 53, 500, 502], [0, 1, 2, 4], id="stalling"),
        pytest.param([50, 60, 51, 62], [0, 1, 1, 3], id="a time from before a stall"),
    ],
)
def test_stall_counts_as_half_a_timeout(times_s: list[float], readings_s: list[float]) -> None:
    clock = ListeningClock(election_timeout_s=2.0)
    assert [clock.read(now_s) for now_s in times_s] == readings_s
