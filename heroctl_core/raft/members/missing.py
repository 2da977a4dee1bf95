"""Find the members that have been silent for so long that a node of the same name may replace them.

Without this wait, a node that was given a member's name by mistake would permanently take its place
as soon as that member restarts.

A node counts a member's silence only while it leads. A follower may be the only one that cannot
reach that member, which then still replicates and votes. The count is kept across elections, or a
cluster whose leaders keep changing would never replace a member. Any frame from the member restarts
it, even one that arrives while this node is a follower. So do long terms of other leaders, which
would have replaced a lost member themselves, and may have been hearing it all along.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from ..health.listening import ListeningClock

if TYPE_CHECKING:
    from ..consensus.elections import Timing


class _Contact(NamedTuple):
    """A member's last frame, if any, and the listening time at which the leader noticed it."""

    monotonic_s: float | None
    listening_s: float


class MissingMembers:
    """The silence of each member, over all terms in which one node has been the leader."""

    def __init__(self, timing: Timing) -> None:
        self._timing = timing
        # The clock treats the time between two terms as a stall, and so leaves most of it out.
        self._clock = ListeningClock(timing.election_timeout_s)
        self._contacts: dict[str, _Contact] = {}
        self._term = 0
        self._updated_s = 0.0

    def update(
        self, followers: Iterable[str], last_contact_s: Mapping[str, float], term: int, now_s: float
    ) -> frozenset[str]:
        """Return the followers that are missing. The leader calls this at every heartbeat.

        `last_contact_s` has the monotonic time of each member's last frame.
        """
        if term > self._term:  # Other nodes may have led since the last call.
            average_term_s = (now_s - self._updated_s) / (term - self._term)
            if average_term_s >= self._timing.missing_s:
                self._contacts = {}
        self._term = term
        self._updated_s = now_s
        listening_s = self._clock.read(now_s)
        contacts = {}
        for member_id in followers:
            monotonic_s = last_contact_s.get(member_id)
            contact = self._contacts.get(member_id)
            if contact is None or contact.monotonic_s != monotonic_s:
                contact = _Contact(monotonic_s, listening_s)
            contacts[member_id] = contact
        self._contacts = contacts
        return frozenset(
            member_id
            for member_id, contact in contacts.items()
            if listening_s - contact.listening_s >= self._timing.missing_s
        )
