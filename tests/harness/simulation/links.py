"""The connections between members in the simulation of generations.

A connection starts with an exchange of hellos, and each side classifies the other. Raft frames flow
only between peers. A connection ends when either process stops or changes its generation.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from heroctl_core.base import codec
from heroctl_core.errors import NodeFault
from heroctl_core.raft.consensus.node import RaftNode
from heroctl_core.raft.generations import rules
from heroctl_core.raft.generations.rules import GenerationStep, RuleInputs, StepKind
from heroctl_core.raft.network.handshake import Hello, PeerClassification, Relation, classify_peer

from .invariants import Violation

if TYPE_CHECKING:
    from .generations import GenerationWorld
    from .member import Member

_REDIAL_S: Final = 0.25
_CUTS: Final = ((True, True), (True, True), (True, False), (False, True))  # (inbound, outbound)


@dataclass(frozen=True, slots=True)
class Fencing:
    """The functions that classify peers and decide how to react. Tests can weaken them."""

    classify: Callable[[Hello, Hello], PeerClassification] = classify_peer
    decide: Callable[[RuleInputs], GenerationStep] = rules.decide_next_step


def _classify_by_cluster_only(local: Hello, remote: Hello) -> PeerClassification:
    """Treat every node of the same cluster as a peer, as plain pysyncobj does."""
    classification = classify_peer(local, remote)
    related = (Relation.NEWER, Relation.OLDER, Relation.FORK, Relation.SUSPENDED_PEER)
    return (
        PeerClassification(Relation.PEER) if classification.relation in related else classification
    )


def _decide_without_fencing(situation: RuleInputs) -> GenerationStep:
    """Decide the next step without ever suspending, leaving or reporting a conflict."""
    step = rules.decide_next_step(situation)
    if step.kind in (StepKind.SUSPEND, StepKind.LEAVE, StepKind.CONTEST):
        return GenerationStep(StepKind.WAIT if situation.voting else StepKind.VOTE)
    return step


UNFENCED: Final = Fencing(_classify_by_cluster_only, _decide_without_fencing)


class _Frame(NamedTuple):
    due_s: float
    number: int
    way: tuple[str, str]
    link: _Link
    frame: list[Any]


@dataclass(slots=True, eq=False)
class _Link:
    """A connection that carries Raft frames from one process to another."""

    source_id: str
    target_id: str


class Links:
    """All connections of one simulation, and the frames in flight on them."""

    def __init__(self, world: GenerationWorld) -> None:
        self._world = world
        self.cut: set[tuple[str, str]] = set()  # Directed (source, target) pairs.
        self._links: dict[tuple[str, str], _Link] = {}
        self._frames: list[_Frame] = []
        self._sent = 0

    def send(self, member: Member, target_id: str, frame: list[object]) -> None:
        for way, link in self._links.items():
            if way[0] == member.name and link.target_id == target_id and way not in self.cut:
                self._sent += 1
                due_s = self._world.now_s + self._world.rng.uniform(0.001, 0.04)
                wire = codec.unpack(codec.pack_frame(frame))
                heapq.heappush(self._frames, _Frame(due_s, self._sent, way, link, wire))

    def disconnect(self, member: Member) -> None:
        """Close all connections of a member, at both ends."""
        for way in [w for w in self._links if member.name in w]:
            self._close_link(way)

    def _close_link(self, way: tuple[str, str]) -> None:
        link = self._links.pop(way)
        source, target = (self._world.members[name].node for name in way)
        if source is not None:
            source.set_connected(link.target_id, connected=False)
        if target is not None:
            target.on_peer_disconnected(link.source_id)

    def dial(self, member: Member) -> None:
        generations = member.running
        for address in sorted(generations.get_peer_addresses()):
            if self._world.now_s < member.next_dial_s.get(address, 0.0):
                continue
            member.next_dial_s[address] = self._world.now_s + _REDIAL_S
            target = self._world.members[address.split(":")[0]]
            way = member.name, target.name
            if way in self._links or member.generations is None:
                continue
            if way in self.cut or way[::-1] in self.cut:
                generations.neighbours.record_unreachable(address, refused=False)
            elif target.generations is None:
                generations.neighbours.record_unreachable(address, refused=True)
            else:
                self._exchange_hellos(member, target)

    def _exchange_hellos(self, source: Member, target: Member) -> None:
        """Exchange hellos, let each side classify the other, and connect them if they are peers."""
        acceptor = target.running
        dialer = source.running
        world = self._world
        dialer_hello = dialer.build_hello()
        acceptor_hello = acceptor.build_hello()
        classifications = (
            world.fencing.classify(acceptor_hello, dialer_hello),
            world.fencing.classify(dialer_hello, acceptor_hello),
        )
        accepted = acceptor.handle_hello(None, dialer_hello, classifications[0], world.now_s)
        judged = dialer.handle_hello(
            target.address, acceptor_hello, classifications[1], world.now_s
        )
        if accepted.relation is judged.relation is Relation.PEER and source.node is not None:
            link = _Link(dialer_hello.member_id, acceptor_hello.member_id)
            self._links[source.name, target.name] = link
            source.node.set_connected(acceptor_hello.member_id, connected=True)

    def deliver(self) -> None:
        while self._frames and self._frames[0].due_s <= self._world.now_s:
            _, _, way, link, frame = heapq.heappop(self._frames)
            target = self._world.members[way[1]]
            if self._links.get(way) is link and way not in self.cut and target.node is not None:
                target.run_action(partial(self._receive, target.node, link.source_id, frame))

    def _receive(self, node: RaftNode, source_id: str, frame: list[Any]) -> None:
        try:
            fault = node.receive(source_id, frame)
        except (NodeFault, AssertionError, KeyError, IndexError, ValueError) as error:
            raise Violation(f"a node stopped itself: {error!r}") from error
        if fault:
            raise Violation(f"an honest peer was cut off: {fault}")

    def isolate_random_member(self) -> None:
        """Cut one machine off in one or both directions. Its connections may stay open."""
        names = list(self._world.members)
        isolated = self._world.rng.choice(names)
        into, out = self._world.rng.choice(
            ((True, True), (True, True), (True, False), (False, True))
        )
        for other in names:
            if other != isolated:
                self.cut |= {(other, isolated)} if into else set()
                self.cut |= {(isolated, other)} if out else set()
        self._world.stats["partitions"] += 1
        for way in [w for w in self._links if isolated in w]:
            if self._world.rng.random() < 0.7:
                self._close_link(way)

    def heal(self) -> None:
        """Remove all cuts, and close the affected connections so that they are dialed again."""
        for way in [w for w in self._links if w in self.cut or w[::-1] in self.cut]:
            self._close_link(way)
        self.cut.clear()
