"""Find peer connections that may have died although the kernel considers them healthy.

A TCP proxy acknowledges data even if its own connection to the peer is dead, and an outgoing
connection receives nothing. The only evidence is therefore what the same member sends on its own
connection. A paused member is just as silent, so a suspect connection stays in use until its
replacement has completed a handshake.
"""

from __future__ import annotations

import math
from typing import Final

from .channel import PeerChannel

_SILENCE_TIMEOUTS: Final = 5
_SILENCE_MIN_S: Final = 5.0


def compute_silence_timeout_s(election_timeout_s: float) -> float:
    """Return how long a peer connection may be silent before it is replaced."""
    return max(_SILENCE_MIN_S, _SILENCE_TIMEOUTS * election_timeout_s)


class SilenceDetector:
    """Tracks when and on which connection each member last sent data. Times are monotonic."""

    def __init__(self, election_timeout_s: float) -> None:
        self.timeout_s = compute_silence_timeout_s(election_timeout_s)
        self._last_input: dict[str, tuple[float, float]] = {}  # (received, connection opened)

    def record_input(self, member_id: str, incoming: PeerChannel, now_s: float) -> None:
        """Record that data from a member has arrived on `incoming`."""
        self._last_input[member_id] = now_s, incoming.opened_s

    def is_suspect(self, member_id: str, outgoing: PeerChannel, now_s: float) -> bool:
        """Check whether the connection to a member should be replaced.

        It should if the member has been silent for the timeout since the connection was opened,
        or has replaced its own connection, which it does when it hears nothing from this node.
        A replacement is judged in the same way, even if the member has sent nothing since.
        Otherwise a link that flaps behind a proxy could leave two members without a connection.
        """
        received_s, incoming_opened_s = self._last_input.get(member_id, (-math.inf, -math.inf))
        is_silent = max(outgoing.opened_s, received_s) < now_s - self.timeout_s
        return is_silent or incoming_opened_s > outgoing.opened_s + self.timeout_s

    def is_abandoned(self, member_id: str, incoming: PeerChannel) -> bool:
        """Check whether a member has been using a newer connection than `incoming` for a while."""
        if member_id not in self._last_input:
            return False
        received_s, opened_s = self._last_input[member_id]
        is_replaced = incoming.opened_s < opened_s
        return is_replaced and opened_s < received_s - self.timeout_s
