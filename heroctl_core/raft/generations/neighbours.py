"""What one node knows of the others: who said what when, who has not answered yet, who was refused.

Used by the engine's thread only. What follows from it is decided in raft/generations/rules.py.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Hashable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from ...state.extensions import Extension
from ..datadir.header import Header
from ..members.membership import Candidate
from ..network.handshake import ITSELF, Hello, Judgement, Relation
from ..node import RaftNode
from .rules import Met

_REMEMBERED_S: Final = 60.0
_REMEMBERED_MAX: Final = 256
_REFUSAL_SHOWN_S: Final = 600.0
_REFUSAL_REPEATED_WITHIN_S: Final = 5.0
_REFUSAL_LOGGED_EVERY_S: Final = 10.0
# A copied folder that was restored elsewhere has the same member id and another restore id.
_Who = tuple[str, str]

_REFUSED_S: Final = 10.0
_MEMBERS_MAX: Final = 256
_NONCES_PER_MEMBER: Final = 8
COPIED: Final = Judgement(
    Relation.REFUSED,
    "two live processes have one member id: a data folder was copied; stop one of them for good",
)

log = logging.getLogger("heroctl.raft")


@dataclass(slots=True)
class _Member:
    nonces: deque[str] = field(
        default_factory=lambda: deque(maxlen=_NONCES_PER_MEMBER)
    )  # newest last
    refused_until_s: float = 0.0


class LiveProcesses:
    """The processes that were heard under each member id: tells a node that was started again from
    a data folder that was copied.

    Both show one member id with two boot nonces. A process that ended never says hello again; when
    an older nonce speaks after a newer one, two of them live, and then neither is trusted: each
    would hold other entries and vote for itself.
    """

    def __init__(self) -> None:
        self._members: dict[Hashable, _Member] = {}

    def judge(self, who: Hashable, nonce: str, judgement: Judgement, now_s: float) -> Judgement:
        """`judgement`, or COPIED while two processes are `who`."""
        member = self._members.pop(who, None) or _Member()
        self._members[who] = member
        if len(self._members) > _MEMBERS_MAX:
            self._members.pop(next(iter(self._members)))
        if nonce in member.nonces:
            if member.nonces[-1] != nonce:
                member.refused_until_s = now_s + _REFUSED_S
            member.nonces.remove(nonce)
        member.nonces.append(nonce)
        return COPIED if now_s < member.refused_until_s else judgement


@dataclass(frozen=True, slots=True)
class RaftSettings:
    """What a node is told about itself and its peers. Addresses are host:port."""

    node_name: str
    cluster_name: str
    key_id: str
    listen: str | None = None
    advertise: str | None = None  # default: where it listens
    peers: Mapping[str, str] = field(default_factory=dict)  # name: address
    expect: int = 0  # bootstrap_expect; 0 = never founds
    old_backups: str = ""  # a warning for who makes a cluster beside those of another
    election_timeout_s: float = 1.0
    extensions: tuple[Extension, ...] = ()


@dataclass(frozen=True, slots=True)
class _Said:
    """What a node said last, what it is to us and when that was. `reached`: where it says."""

    hello: Hello
    relation: Relation
    at_s: float
    reached: bool


@dataclass(frozen=True, slots=True)
class _Refusal:
    """Why somebody was refused, when that was and when it was logged last (monotonic seconds)."""

    reason: str
    at_s: float
    logged_s: float


class Neighbours:
    """The other nodes, as seen since the present generation was opened."""

    def __init__(self) -> None:
        self._met: dict[_Who, _Said] = {}
        self._processes = LiveProcesses()
        self._questions: set[str] = set()
        self._refusals: dict[str, _Refusal] = {}

    def ask(self, addresses: set[str]) -> None:
        """Everything begins again: these have not answered yet."""
        self._met.clear()
        self._questions = set(addresses)

    def ask_ours(self, addresses: set[str]) -> None:
        """What members of our generation said may have changed, because we have."""
        self._met = {w: m for w, m in self._met.items() if m.relation is Relation.NEWER}
        self._questions = set(addresses)

    def ask_rivals(self, addresses: set[str]) -> None:
        """Who stood against us may have been stopped: these say it again, or nobody does."""
        rivals = [w for w, m in self._met.items() if m.relation in (Relation.OLDER, Relation.FORK)]
        self._questions = addresses | {self._met.pop(who).hello.address for who in rivals}

    @property
    def questions_open(self) -> bool:
        """Whether an address has neither answered nor refused."""
        return bool(self._questions)

    @property
    def silent(self) -> list[str]:
        """The addresses that have neither answered nor refused."""
        return sorted(self._questions)

    @property
    def warnings(self) -> list[str]:
        """Who was refused and why, for the operator."""
        refusals = sorted(self._refusals.items())
        return [f"{what} was refused: {refusal.reason}" for what, refusal in refusals]

    def met(
        self, address: str | None, theirs: Hello, judgement: Judgement, now_s: float
    ) -> Judgement:
        """Notes what another node said; the judgement, or a refusal where a folder was copied."""
        if address is not None:
            self._questions.discard(address)
        who = _who(theirs)
        before = self._met.pop(who, None)
        if judgement.relation is not Relation.REFUSED:
            judgement = self._processes.judge(who, theirs.boot_nonce, judgement, now_s)
        if judgement.reason:
            if judgement.reason != ITSELF:
                self.refused(theirs.name, judgement.reason, now_s)
        else:
            self._refusals.pop(theirs.name, None)
        if judgement.relation is not Relation.REFUSED:
            known = before is not None and before.reached and before.hello.address == theirs.address
            reached = known or address == theirs.address
            self._met[who] = _Said(theirs, judgement.relation, now_s, reached)
            if len(self._met) > _REMEMBERED_MAX:
                self._met.pop(next(iter(self._met)))
        return judgement

    def unreachable(self, address: str, *, refused: bool) -> None:
        """Nobody answered at an address; `refused`: the machine is there, the node is not."""
        if refused:
            self._questions.discard(address)

    def refused(self, what: str, reason: str, now_s: float) -> None:
        """Keeps a refusal, and logs it the first time; whoever knocks without end fills no log."""
        old = self._refusals.pop(what, None)
        logged_s = old.logged_s if old is not None else -math.inf
        if old is None or (old.reason != reason and now_s - logged_s >= _REFUSAL_LOGGED_EVERY_S):
            log.error("refused %s: %s", what, reason)
            logged_s = now_s
        self._refusals[what] = _Refusal(reason, now_s, logged_s)
        if len(self._refusals) > _REMEMBERED_MAX:
            self._refusals.pop(next(iter(self._refusals)))

    def accepted(self, what: str, now_s: float) -> None:
        """Somebody came in from where somebody was refused. That is over unless it is repeated: by
        another node of the same machine."""
        if (refusal := self._refusals.get(what)) is not None:
            soon_s = now_s - _REFUSAL_SHOWN_S + _REFUSAL_REPEATED_WITHIN_S
            self._refusals[what] = replace(refusal, at_s=min(refusal.at_s, soon_s))

    def seen(self, now_s: float) -> tuple[Met, ...]:
        """What each node last said, with its age."""
        return tuple(Met(m.hello, m.relation, now_s - m.at_s) for m in self._met.values())

    def forget_old(self, now_s: float, connected: set[str], heard: Mapping[str, float]) -> None:
        """Drops who was not heard of for a minute. `heard`: when each sent something last."""
        for who, said in list(self._met.items()):
            latest_s = max(said.at_s, heard.get(who[0], said.at_s))
            if now_s - latest_s > _REMEMBERED_S and who[0] not in connected:
                del self._met[who]
        for what, refusal in list(self._refusals.items()):
            if now_s - refusal.at_s > _REFUSAL_SHOWN_S:
                del self._refusals[what]

    def of(self, relation: Relation) -> list[Hello]:
        """What nodes of one relation last said."""
        return [said.hello for said in self._met.values() if said.relation is relation]

    def candidates(self, node: RaftNode) -> dict[str, Candidate]:
        """Peers that are reached, members or not, as they say of themselves."""
        return {
            m.hello.member_id: Candidate(
                m.hello.name, m.hello.address if m.reached else "", m.hello.release
            )
            for m in self._met.values()
            if m.relation is Relation.PEER and m.hello.member_id in node.connected
        }

    def schemas(self) -> dict[str, int]:
        """The newest command schema of each peer."""
        return {h.member_id: h.schema for h in self.of(Relation.PEER)}

    def extensions(self) -> dict[str, dict[str, int]]:
        """What each peer has registered: name and version."""
        return {h.member_id: dict(h.extensions) for h in self.of(Relation.PEER)}

    def addresses(
        self, settings: RaftSettings, own_address: str, node: RaftNode | None, header: Header | None
    ) -> set[str]:
        """Everybody to keep a connection to."""
        addresses = set(settings.peers.values())
        if node is not None:
            others = node.configuration.without(node.member_id, 0).members
            addresses |= {spec.address for spec in others.values()}
        if header is not None:
            addresses |= header.parent_addresses
        if node is not None:  # the leader reaches who wants to join, everybody a member that moved
            peers = self.of(Relation.PEER)
            members = node.configuration.members
            addresses |= {h.address for h in peers if node.leading or h.member_id in members}
            if node.member_id not in members:  # only the leader can take it in, wherever that is
                addresses |= {address for h in peers for address in h.members}
        return {a for a in addresses if a and a != own_address}


def _who(hello: Hello) -> _Who:
    return hello.member_id, hello.lineage[-1][1] if hello.lineage else ""
