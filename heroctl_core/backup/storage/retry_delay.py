"""Shorten the retries of a storage request, for a caller with a deadline."""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Final

_DELAY_MAX_S: Final[ContextVar[float]] = ContextVar("retry delay", default=math.inf)
_PERIOD_S: Final[ContextVar[float]] = ContextVar("retry period", default=math.inf)


@contextmanager
def retry_delay_scope(delay_max_s: float) -> Iterator[None]:
    """Retry the failed requests of this block after at most `delay_max_s`."""
    reset_token = _DELAY_MAX_S.set(delay_max_s)
    try:
        yield
    finally:
        _DELAY_MAX_S.reset(reset_token)


def limit_retry_delay(delay_s: float) -> float:
    """Return `delay_s`, or the limit of the enclosing `retry_delay_scope` if that is shorter."""
    return min(delay_s, _DELAY_MAX_S.get())


@contextmanager
def retry_period_scope(period_s: float) -> Iterator[None]:
    """Retry a failed request of this block only within `period_s` of its first attempt."""
    reset_token = _PERIOD_S.set(period_s)
    try:
        yield
    finally:
        _PERIOD_S.reset(reset_token)


def is_retry_period_over(elapsed_s: float) -> bool:
    """Check whether a request has used up the time of the enclosing `retry_period_scope`."""
    return elapsed_s >= _PERIOD_S.get()
