"""The deadline of the current call, which `within` and `close` set and blocking waits obey."""

from __future__ import annotations

import math
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from time import monotonic
from typing import Final

from ...errors import NotApplied, UsageError
from .cancellation import cancellation_scope

_MAX_TIMEOUT_S: Final = 86_400

# The calling thread and its deadline. A thread that the call starts may inherit the context, but
# must not inherit the deadline.
_DEADLINE: Final[ContextVar[tuple[threading.Thread, float] | None]] = ContextVar(
    "deadline", default=None
)


def check_timeout(seconds: float) -> None:
    """Raise UsageError unless `seconds` is a valid argument of `within`."""
    if type(seconds) not in (int, float) or not 0 < seconds <= _MAX_TIMEOUT_S:
        raise UsageError(f"seconds is {seconds!r}, not a number above 0 up to {_MAX_TIMEOUT_S}")


def limit_wait(timeout_s: float) -> float:
    """Return `timeout_s`, or the time until the current call's deadline if that is shorter."""
    if (deadline := _DEADLINE.get()) is None:
        return timeout_s
    thread, until_s = deadline
    if thread is not threading.current_thread():
        return timeout_s
    return max(0.0, min(timeout_s, round(until_s - monotonic(), 3)))


@contextmanager
def deadline_scope(timeout_s: float) -> Iterator[None]:
    """End the waits and the long loops of this block after `timeout_s`."""

    def raise_if_expired() -> None:
        if limit_wait(math.inf) == 0:
            raise NotApplied(f"the call did not finish within {timeout_s:g} s")

    with limit_waits_until(monotonic() + timeout_s), cancellation_scope(raise_if_expired):
        yield


@contextmanager
def limit_waits_until(until_s: float) -> Iterator[None]:
    """End the waits of this block at the monotonic time `until_s`, but cancel nothing."""
    reset_token = _DEADLINE.set((threading.current_thread(), until_s))
    try:
        yield
    finally:
        _DEADLINE.reset(reset_token)
