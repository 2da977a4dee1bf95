"""The clock on which a leader measures the silence of lock holders, members and machines.

A stalled leader hears nothing, so real time would blame others for its own stall. If it restarted
their timeouts after each stall instead, a leader that stalls regularly would never notice a death.

Leases and machines get a new clock in each term, because only the leader hears from them. A
machine's `seen_ms` stays in real time. So do the queues of lock waiters, because a waiter that was
dropped regains its place with its next report.
"""

from __future__ import annotations


class ListeningClock:
    """The seconds for which a leader could hear others, counted from the first reading.

    A gap between two readings that exceeds the election timeout counts as half a timeout. The clock
    never runs fast, so nothing expires early, and it never stops. Read it at every heartbeat.
    """

    def __init__(self, election_timeout_s: float) -> None:
        self._timeout_s = election_timeout_s
        self._read_at_s: float | None = None
        self._listening_s = 0.0

    def read(self, now_s: float) -> float:
        """Advance to the monotonic time `now_s`, unless it has passed, and return the reading."""
        if self._read_at_s is None:
            self._read_at_s = now_s
        gap_s = now_s - self._read_at_s
        if gap_s > 0:
            self._read_at_s = now_s
            self._listening_s += gap_s if gap_s <= self._timeout_s else self._timeout_s / 2
        return self._listening_s
