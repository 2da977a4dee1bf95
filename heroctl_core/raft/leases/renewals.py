"""The leader's in-memory record of lease renewals.

This module is pure: time and state are passed in. The record lasts for one term, and the next
leader gives every lease its full TTL again. All times are on the listening clock of
raft/health/listening.py.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from ... import limits

SCAN_INTERVAL_S: Final = 1.0  # Interval between scans of all leases, unless one expires sooner.

# The leases in the state machine; see `Lease` in state/rows.py.
HeldLeases = Mapping[bytes, tuple[str, int, bool]]


def _is_renewable(lease: bytes, held_leases: HeldLeases) -> bool:
    if lease not in held_leases:
        return False
    _name, _ttl_ms, is_broken = held_leases[lease]
    return not is_broken


class LeaseTracker:
    """The last renewal time of each lease, as seen by one leader in one term."""

    def __init__(self) -> None:
        self._renewed_at_s: dict[bytes, float] = {}
        # The TTL at the last renewal. A shorter one applies only from the next renewal, because
        # the holder may not know that its change was applied.
        self._promised_ttl_ms: dict[bytes, int] = {}
        # Leases whose expiry is already in this leader's log. Renewing one would let its holder
        # rely on a lock that is about to be released.
        self._dropped: set[bytes] = set()
        self.next_check_s = 0.0  # When `collect_expired` must run next.

    def record_renewals(
        self, leases: Iterable[bytes], held_leases: HeldLeases, now_s: float
    ) -> None:
        """Record that the holders of `leases` are alive.

        Unknown leases are ignored, so false claims use no memory. A lease that is not applied yet
        starts its TTL when it appears in the state.
        """
        for lease in leases:
            if _is_renewable(lease, held_leases):
                _, self._promised_ttl_ms[lease], _ = held_leases[lease]
                self._renewed_at_s[lease] = now_s

    def filter_valid_leases(
        self, leases: Iterable[bytes], held_leases: HeldLeases
    ) -> frozenset[bytes]:
        """Return those of `leases` that hold a lock and may keep it."""
        return frozenset(
            lease
            for lease in leases
            if _is_renewable(lease, held_leases) and lease not in self._dropped
        )

    def track_leases(self, held_leases: HeldLeases, now_s: float) -> None:
        """Start the TTL of each new lease, and forget those that are no longer held."""
        self._dropped &= held_leases.keys()
        for lease in self._promised_ttl_ms.keys() - held_leases.keys():
            del self._promised_ttl_ms[lease]
        previous = self._renewed_at_s
        self._renewed_at_s = {lease: previous.get(lease, now_s) for lease in held_leases}

    def collect_expired(self, held_leases: HeldLeases, now_s: float) -> list[list[str | bytes]]:
        """Return [lock, lease] for each expired lease, in the format of DropLocks.

        The caller must append the DropLocks command in this term or never.
        """
        self.track_leases(held_leases, now_s)
        due_s = now_s + SCAN_INTERVAL_S
        expired: list[bytes] = []
        for lease, (_, ttl_ms, _) in held_leases.items():
            lifetime_ms = max(ttl_ms, self._promised_ttl_ms.get(lease, 0))
            end_s = self._renewed_at_s[lease] + lifetime_ms / 1000
            if end_s < due_s and lease not in self._dropped:
                if end_s <= now_s and len(expired) < limits.TRANSACTION_OPERATIONS:
                    expired.append(lease)
                else:
                    due_s = end_s
        self._dropped.update(expired)
        self.next_check_s = due_s
        locks: list[list[str | bytes]] = []
        for lease in expired:
            name, _, _ = held_leases[lease]
            locks.append([name, lease])
        return locks
