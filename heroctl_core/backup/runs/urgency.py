"""Give uploads precedence while a node with `recover` opens or closes.

The conflict check, retention and repair read every retained generation. After hundreds of deploys,
that takes enough CPU time to delay a start, or to make the last upload miss its deadline.
"""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Final

from ...base.cancellation import cancellation_scope
from ...errors import Interrupted

# Without this time, a program that closes right after it has opened would never apply retention.
_CLOSING_GRACE_S: Final = 1.0


class Urgency:
    """The period in which a node that opens or closes is waiting for an upload."""

    def __init__(self) -> None:
        # These are monotonic times.
        self._until_s = 0.0
        self._closing_since_s = math.inf

    def extend(self, duration_s: float, *, is_closing: bool) -> None:
        """Make the period last for at least `duration_s` from now."""
        now_s = time.monotonic()
        if is_closing:
            self._closing_since_s = min(self._closing_since_s, now_s)
        self._until_s = max(self._until_s, now_s + duration_s)

    def is_active(self) -> bool:
        """Check whether the period has yet to end."""
        return time.monotonic() < self._until_s

    def is_opening(self) -> bool:
        """Check whether the period has yet to end, and the node has not begun to close."""
        return self.is_active() and self._closing_since_s == math.inf

    def run_until_closing(self, tasks: Sequence[Callable[[], object]]) -> None:
        """Run the tasks in order, and cancel them shortly after the node has begun to close."""
        with suppress(Interrupted), cancellation_scope(self._raise_if_closing):
            for task in tasks:
                task()

    def _raise_if_closing(self) -> None:
        if time.monotonic() >= self._closing_since_s + _CLOSING_GRACE_S:
            raise Interrupted("this node is closing")
