"""When to ask for votes, and the pre-vote that asks first (Raft thesis 9.6); and what else a node
does while it does not lead, the counterpart of raft/leadership.py: it forwards and asks.

A pre-vote changes nothing on either side. It keeps a node that was cut off from deposing a leader
that everybody else hears, and it needs refusals that carry the term: otherwise a node whose term
rose in a lost election would be stuck for ever.
"""

from __future__ import annotations

import math
import random
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from .. import limits
from ..base.clock import Clock
from ..errors import ReadOnly
from .members.membership import Configuration
from .members.roster import alive

if TYPE_CHECKING:
    from .node import RaftNode

# An election takes one to three timeouts, on busy machines some more. Voters that found no leader
# in so many find none: one of them may lack what it once confirmed, and give no vote.
ELECTION_TIMEOUTS_MAX: Final = 10
FIRST_QUORUM_S: Final = 30.0  # after a start: so long others may take to start, too
_THEY_RUN: Final = (
    "the other nodes take connections, so nothing is lost: heroctl status, here and there, says "
    "who is not reached"
)
NO_LEADER_FOUND: Final = (
    "a majority of voters answers, but elects no leader: heroctl status on each of them says why "
    "one does not vote; start the missing nodes"
)


@dataclass(frozen=True, slots=True)
class Timing:
    """Seconds; every other time follows from the election timeout."""

    election_timeout_s: float = 1.0
    missing_timeouts: int = 20

    @property
    def heartbeat_s(self) -> float:
        return self.election_timeout_s / 10

    @property
    def missing_s(self) -> float:
        """After this silence a new node of its name may replace a member. A restart must fit in
        with room to spare: who was replaced never comes back."""
        return self.missing_timeouts * self.election_timeout_s


@dataclass(slots=True)
class Elections:
    """The election deadline of one node and its running pre-vote. Seconds are monotonic."""

    clock: Clock
    rng: random.Random
    timeout_s: float
    deadline_s: float = math.inf
    contact_s: float = -math.inf  # last valid message of a leader
    leader_gone: bool = False  # it closed its connection
    search_s: float = -math.inf  # since this node votes, or since it stopped leading
    called_term: int | None = None  # the leader of this term told this node to take over
    _nonce: int = 0
    _asked_term: int = 0
    _granted: set[str] = field(default_factory=set)

    def start(self, *, alone: bool) -> None:
        """After the start-up questions: a lone voter campaigns at once."""
        share = 0.0 if alone else self.rng.uniform(0.1, 1.0)
        self.search_s = self.clock.monotonic_s()
        self.deadline_s = self.search_s + share * self.timeout_s

    def heard_leader(self) -> None:
        """A valid AppendEntries came."""
        self.contact_s = self.clock.monotonic_s()
        self.leader_gone = False
        self.postpone()
        self._granted.clear()

    def lost_leader(self) -> None:
        """The leader's connection closed: no need to wait a whole timeout."""
        self.leader_gone = True
        soon = self.clock.monotonic_s() + self.rng.uniform(0.02, 0.3) * self.timeout_s
        self.deadline_s = min(self.deadline_s, soon)

    def stopped_leading(self) -> None:
        """Others go first."""
        self.search_s = self.clock.monotonic_s()
        self.postpone()

    def hears_leader(self) -> bool:
        """Whether a leader that is still there was heard within one election timeout."""
        return not self.leader_gone and self.silent_s() < self.timeout_s

    def silent_s(self) -> float:
        """Seconds since the last message of a leader."""
        return self.clock.monotonic_s() - self.contact_s

    def may_find_leader(self) -> bool:
        """False when elections have gone on for so long that they lead to nothing."""
        since_s = max(self.contact_s, self.search_s)
        return self.clock.monotonic_s() - since_s < ELECTION_TIMEOUTS_MAX * self.timeout_s

    def due(self) -> bool:
        return self.clock.monotonic_s() >= self.deadline_s

    def ask(self, member_id: str, term: int) -> tuple[int, int]:
        """Opens a pre-vote for the term after `term`: (proposed term, nonce)."""
        self.postpone()
        self._nonce += 1
        self._asked_term = term + 1
        self._granted = {member_id}
        return self._asked_term, self._nonce

    def won(self, configuration: Configuration, member_id: str, term: int, nonce: int) -> bool:
        """Counts one grant; True when a majority of voters would vote for us in this term."""
        if nonce != self._nonce or term + 1 != self._asked_term or not self._granted:
            return False
        self._granted.add(member_id)
        if not configuration.is_quorum(self._granted):
            return False
        self._granted = set()
        return True

    def postpone(self) -> None:
        """Others go first: a leader, or who got our vote."""
        share = self.rng.uniform(1.0, 2.0)
        self.deadline_s = self.clock.monotonic_s() + share * self.timeout_s


def up_to_date(theirs: tuple[int, int], ours: tuple[int, int]) -> bool:
    """Whether a log that ends at (term, index) `theirs` may lead one at `ours` (paper 5.4.1)."""
    return theirs >= ours


def run_elections(node: RaftNode) -> None:
    """Asks for pre-votes when no leader was heard for too long; a lone voter campaigns at once."""
    if not node.takes_part or node.member_id not in node.configuration.voters:
        return
    if node.elections.called_term == node.core.term:
        node.core.campaign()
        return
    if not node.elections.due():
        return
    proposed, nonce = node.elections.ask(node.member_id, node.core.term)
    if node.configuration.is_quorum({node.member_id}):
        node.core.campaign()
        return
    last = node.log.entries[-1]
    for member_id in sorted(node.configuration.voters & node.connected):
        node.send(member_id, ["pv", proposed, last[2], last[1], nonce])


def follow(node: RaftNode, *, due: bool) -> None:
    """One turn of a follower; `due` when a leader would send heartbeats."""
    leader = node.leader_id
    if leader is not None and leader in node.connected:
        max_bytes = limits.ENTRY_BYTES - limits.ENTRY_OVERHEAD_BYTES
        while commands := node.proposals.take_to_forward(max_bytes):
            node.send(leader, ["prop", commands])
        if (number := node.reads.ask()) is not None:
            node.send(leader, ["read", number])
    if due:
        _ask_who_is_silent(node)


def _ask_who_is_silent(node: RaftNode) -> None:
    """A leader speaks to everybody, followers have nothing to tell each other: without this none
    would know who is alive, and whether there still is a majority when the leader is gone."""
    before_s = node.clock.monotonic_s() - 3 * node.timing.heartbeat_s
    for member_id in sorted(node.configuration.members.keys() & node.connected):
        if node.heard.get(member_id, -math.inf) < before_s:
            node.send(member_id, ["ping"])


def elects_nobody(node: RaftNode) -> bool:
    """Whether a majority of voters answers, and has tried for too long to find a leader."""
    if node.leading or not node.may_vote or node.elections.may_find_leader():
        return False
    return node.configuration.is_quorum(alive(node))


def refuse_without_quorum(node: RaftNode) -> None:
    """Ends what certainly cannot come through at the moment (generations.md, "Quorum loss")."""
    why, hint = "no majority of voters is reachable", None
    if elects_nobody(node):
        why = "the voters that answer elect no leader"
    elif node.configuration.is_quorum(node.connected | {node.member_id}):
        why, hint = "no majority of voters answers this node", _THEY_RUN
    node.proposals.fail_sent(why)
    node.proposals.fail_unsent(lambda: ReadOnly(f"the cluster is read-only: {why}", hint=hint))
    node.reads.fail(lambda: ReadOnly(f"no linearizable read: {why}", hint=hint))
    node.orders.fail(lambda: ReadOnly(f"no leader can be asked: {why}", hint=hint))
