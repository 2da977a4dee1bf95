"""The ids that tie a lock waiter to its session and to its attempts on the lock.

Fair queueing adds no frame type. Its requests travel as markers among the lease ids of a renewal,
where a 0.5.0 follower forwards them and a 0.5.0 leader ignores them. A marker never has the length
of a lease id.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from hashlib import sha256
from typing import Final

from ..state.locks import LEASE_BYTES

SESSION_BYTES: Final = 8
_SESSION_WAITER: Final = b"fifo"  # Waiters of 0.5.0 have entirely random ids.
_AWAIT_TURN: Final = b"!turn"
_WITHDRAW: Final = b"!withdraw"


def make_waiter_id(session: bytes, number: int) -> bytes:
    """Return the id of a session's waiter."""
    return _SESSION_WAITER + session + (number % 2**32).to_bytes(4)


def get_session(waiter: bytes) -> bytes | None:
    """Return the session of a waiter, or None if the waiter can only poll."""
    is_in_session = waiter.startswith(_SESSION_WAITER)
    return waiter[len(_SESSION_WAITER) :][:SESSION_BYTES] if is_in_session else None


def compute_lease_prefix(waiter: bytes) -> bytes:
    """Return the bytes that begin the lease id of every attempt by this waiter."""
    return sha256(waiter).digest()[: LEASE_BYTES // 2]


def make_turn_request(session: bytes) -> bytes:
    """Return the marker that makes the leader respond when a waiter of `session` is next."""
    return _AWAIT_TURN + session


def parse_turn_request(leases: Collection[bytes]) -> bytes | None:
    """Return the session if the lease ids of a renewal are a turn request, or None otherwise."""
    return next(_parse_markers(leases, _AWAIT_TURN), None) if len(leases) == 1 else None


def make_withdrawal(waiter: bytes) -> bytes:
    """Return the marker that removes a waiter from its queue."""
    return _WITHDRAW + waiter


def parse_withdrawals(leases: Collection[bytes]) -> Iterator[bytes]:
    """Yield the waiters that the markers among the lease ids of a renewal withdraw."""
    return _parse_markers(leases, _WITHDRAW)


def _parse_markers(leases: Collection[bytes], kind: bytes) -> Iterator[bytes]:
    return (
        marker.removeprefix(kind)
        for marker in leases
        if len(marker) != LEASE_BYTES and marker.startswith(kind)
    )
