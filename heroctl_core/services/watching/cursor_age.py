"""Measure how far the consumer of a watch may be behind the cluster.

The node's own age is not enough. Changes wait for the thread that also runs `notify` callbacks, and
then for the consumer, so a cursor can be far behind the node's state.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import NamedTuple

from ...base.portable import seconds_since_boot
from ...raft.interface import RaftStatus


class _Milestone(NamedTuple):
    """The epoch and revision that a cursor must reach to cover every write up to `as_of_s`."""

    position: tuple[int, int]
    as_of_s: float


class CursorAge:
    """The age of one consumer's cursor. Create it before the watch, and use it from one thread."""

    def __init__(self, get_status: Callable[[], RaftStatus]) -> None:
        self._get_status = get_status
        self._as_of_s = -math.inf
        self._awaited = self._read_milestone(seconds_since_boot())

    def measure_as_of_s(self, cursor: str, now_s: float) -> float:
        """Return the time since boot up to which `cursor` covers every write, or minus infinity."""
        position = tuple(map(int, cursor.split(".")))
        latest = self._read_milestone(now_s)
        # Keep an earlier milestone too: under load, the latest one may always be ahead.
        for milestone in (self._awaited, latest):
            if position >= milestone.position:
                self._as_of_s = milestone.as_of_s
                self._awaited = latest
        return self._as_of_s

    def _read_milestone(self, now_s: float) -> _Milestone:
        status = self._get_status()
        return _Milestone(status._last_event, now_s - status.last_contact_s)
