"""Tests for the clocks of a simulated machine."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from tests.harness.simulation.host import CLOCK_READ_S, VirtualClock


def clock_of(world: Any) -> VirtualClock:
    """Return a clock for a stub world that has only a time."""
    return VirtualClock(world, origin_s=1000.0)


def test_both_clocks_advance_at_the_configured_rate() -> None:
    world = SimpleNamespace(now_s=0.0)
    clock = clock_of(world)
    wall_ms = clock.time_ms()
    clock.change_rate(0.5)
    world.now_s = 10.0
    assert clock.monotonic_s() == pytest.approx(1005.0, abs=2 * CLOCK_READ_S)
    clock.change_rate(2.0)
    world.now_s = 11.0
    assert clock.monotonic_s() == pytest.approx(1007.0, abs=5 * CLOCK_READ_S)
    assert clock.time_ms() - wall_ms == pytest.approx(7000, abs=5)


def test_clock_reads_and_lag_keep_the_machine_busy() -> None:
    world = SimpleNamespace(now_s=1.0)
    clock = clock_of(world)
    before_s = clock.monotonic_s()
    assert clock.monotonic_s() > before_s
    clock.lag_s += 0.5
    clock.end_iteration()
    assert clock.busy and world.now_s == 1.0
    world.now_s = 1.6
    assert not clock.busy


def test_wall_clock_step_does_not_affect_the_monotonic_clock() -> None:
    clock = clock_of(SimpleNamespace(now_s=5.0))
    before_step_s = clock.monotonic_s()
    wall_ms = clock.time_ms()
    clock.skew_ms = -60_000
    assert clock.time_ms() < wall_ms - 59_000
    assert clock.monotonic_s() > before_step_s
