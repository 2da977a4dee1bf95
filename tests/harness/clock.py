"""Clocks that a test controls."""

from __future__ import annotations

import time
from types import ModuleType, SimpleNamespace
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import pytest


class ManualClock:
    """A Clock that stands still until `advance` or `set_time_ms` is called."""

    def __init__(self, time_ms: int = 1_700_000_000_000) -> None:
        self._time_ms = time_ms
        self._monotonic_s = 0.0

    def monotonic_s(self) -> float:
        """Return the total number of seconds by which the clock has been advanced."""
        return self._monotonic_s

    def time_ms(self) -> int:
        """Return the wall-clock time in milliseconds since the Unix epoch."""
        return self._time_ms

    def advance(self, seconds: float) -> None:
        """Advance both the monotonic clock and the wall clock."""
        self._monotonic_s += seconds
        self._time_ms += round(seconds * 1000)

    def set_time_ms(self, time_ms: int) -> None:
        """Set the wall clock, as an operator or NTP would. It may move backwards."""
        self._time_ms = time_ms


class AdjustableClock:
    """A Clock for real nodes: it runs at the normal speed, and a test can set its wall time."""

    monotonic_s = staticmethod(time.monotonic)

    def __init__(self, time_ms: int = 1_700_000_000_000) -> None:
        self.set_time_ms(time_ms)

    def time_ms(self) -> int:
        """Return the wall-clock time in milliseconds since the Unix epoch."""
        return self._offset_ms + int(time.monotonic() * 1000)

    def set_time_ms(self, time_ms: int) -> None:
        """Set the wall clock. The monotonic clock, which Raft's timeouts use, is not affected."""
        self._offset_ms = time_ms - int(time.monotonic() * 1000)


def patch_time(monkeypatch: pytest.MonkeyPatch, module: ModuleType, **functions: object) -> None:
    """Replace functions of `time` for `module` only, because other threads also call them."""
    monkeypatch.setattr(module, "time", SimpleNamespace(**vars(time) | functions))
