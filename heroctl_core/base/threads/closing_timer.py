"""Give a closing node more time for as long as its last upload makes progress."""

from __future__ import annotations

import time
from collections.abc import Mapping


class ClosingTimer:
    """The moment from which the deadlines of `close` count. Use it from the closing thread.

    Attributes:
        since_s: The monotonic time at which the user's code ended, or the upload last advanced.
    """

    def __init__(self, since_s: float, latest_s: float) -> None:
        """Start at `since_s`. Progress moves that time forward, but not beyond `latest_s`."""
        self.since_s = since_s
        self._latest_s = latest_s
        self._highest: dict[str, int] | None = None

    def record_progress(self, counts: Mapping[str, int]) -> None:
        """Restart the timer if a count is higher than ever. A retry thus does not restart it."""
        if (highest := self._highest) is None:
            self._highest = dict(counts)
        elif risen := {key: count for key, count in counts.items() if count > highest.get(key, 0)}:
            highest.update(risen)
            self.since_s = max(self.since_s, min(time.monotonic(), self._latest_s))

    def has_elapsed(self, duration_s: float) -> bool:
        """Check whether `duration_s` has passed without progress."""
        return time.monotonic() >= self.since_s + duration_s
