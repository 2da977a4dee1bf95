"""Measure the work of a function without a clock, so that the result does not depend on load."""

from __future__ import annotations

import sys
import tracemalloc
from collections.abc import Callable


def count_calls(function: Callable[[], object]) -> int:
    """Return how many Python and C functions `function` calls on this thread."""
    calls = 0

    def profile(_frame: object, event: str, _argument: object) -> None:
        nonlocal calls
        calls += event in ("call", "c_call")

    previous = sys.getprofile()
    sys.setprofile(profile)
    try:
        function()
    finally:
        sys.setprofile(previous)
    return calls


def measure_peak_bytes(function: Callable[[], object]) -> int:
    """Return the most memory that was allocated at one time while `function` ran."""
    tracemalloc.start()
    try:
        function()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
