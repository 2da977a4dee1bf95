"""Count the requests that a node has refused because it was overloaded."""

from __future__ import annotations

import math
import threading
import time
from collections import Counter
from typing import Final

_QUIET_S: Final = 60.0  # An overload has ended after this long without a refusal.


class RefusalCounter:
    """The refusals of one node, for its metrics and alerts. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._by_route: Counter[str] = Counter()
        self._recent_count = 0
        self._last_s = -math.inf

    def record(self, route: str) -> None:
        with self._lock:
            self._by_route[route] += 1
            self._recent_count = self.count_recent() + 1
            self._last_s = time.monotonic()

    def count_recent(self) -> int:
        """Return the number of refusals in the current overload, or 0 if it has ended."""
        return self._recent_count if time.monotonic() - self._last_s < _QUIET_S else 0

    def count_by_route(self) -> dict[str, int]:
        """Return the number of refusals for each route since the node started."""
        with self._lock:
            return dict(self._by_route)
