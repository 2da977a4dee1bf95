"""Shrink the benchmarks, to check quickly that they still run.

The switch is an environment variable, because the processes that a benchmark starts need it too.
"""

from __future__ import annotations

import os
from typing import Final, TypeVar

T = TypeVar("T")
SMALL_VARIABLE: Final = "HEROCTL_BENCH_SMALL"
IS_SMALL: Final = os.environ.get(SMALL_VARIABLE) == "1"
SMALL_NOTE: Final = f"{SMALL_VARIABLE}=1 has reduced the sizes, so the figures mean nothing"


def scale(full: T, *, small: T) -> T:
    """Return the size, count or duration for this run."""
    return small if IS_SMALL else full
