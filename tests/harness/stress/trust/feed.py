"""The feed: numbered writes, each applied exactly once, that caches, reads and watches follow.

Write number N stores N in row N modulo `ROWS`, so the rows show which write a reader is missing.
"""

from __future__ import annotations

import time
from collections.abc import Iterable
from typing import Final

from heroctl_core import Client, Conflict

PREFIX: Final = "feed/"
WATCH_PREFIX: Final = f"settings/{PREFIX}"
ROWS: Final = 8
_EPOCH: Final = 1  # Only a restore changes it.


def find_first_missing(values: Iterable[int]) -> int:
    """Return the number of the oldest write that rows with these values do not reflect."""
    next_by_row = {value % ROWS: value + ROWS for value in values}
    return min(next_by_row.get(row, row) for row in range(ROWS))


class Feed:
    """The only writer of the feed.

    Attributes:
        acknowledged_s: For each write, a time after its acknowledgment.
        position: The number of the next write, and a cursor from which a watch delivers it first.
    """

    def __init__(self, client: Client) -> None:
        self.acknowledged_s: list[float] = []
        self.position = 0, f"{_EPOCH}.0"
        self._client = client
        self._revisions: dict[str, int] = {}

    def write_next(self) -> None:
        """Make the next write, or repeat the last one if it was not acknowledged."""
        number = len(self.acknowledged_s)
        name = f"{PREFIX}{number % ROWS}"
        settings = self._client.settings
        try:
            revision = settings.put(name, number, expect=self._revisions.get(name, 0)).revision
        except Conflict:  # An earlier attempt was applied.
            row = settings.get(name)
            assert row.value == number, f"{name} is {row.value}, not {number}"
            revision = row.revision
        self._revisions[name] = revision
        self.acknowledged_s.append(time.monotonic())
        self.position = number + 1, f"{_EPOCH}.{revision}"
