"""What the transport tells of other nodes, handed to whom it concerns: frames of members to the
node, everything else to the generations. On the engine's thread."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from ...base.clock import Clock
from .authentication import Greeting
from .handshake import ITSELF, Hello, Judgement, Relation

if TYPE_CHECKING:
    from ..runtime import Runtime


class Dispatcher:
    """Whom one runtime's transport tells what happens, from `Transport.poll`."""

    def __init__(self, target: Runtime, clock: Clock) -> None:
        self._target = target
        self._clock = clock

    def my_hello(self) -> Hello:
        return self._target.generations.hello()

    def met(self, address: str | None, theirs: Hello, judgement: Judgement) -> Judgement:
        """Another node said hello, on a connection to `address` or, None, one that it opened. What
        it is to us: `judgement`, or a refusal."""
        now = self._clock.monotonic_s()
        reachability = self._target.generations.reachability
        reachability.met(address, theirs, now, is_itself=judgement.reason == ITSELF)
        judgement = self._target.generations.met(address, theirs, judgement, now)
        if judgement.relation is Relation.PEER and address is None:
            reachability.incoming_opened(theirs.member_id)
        if judgement.relation is Relation.PEER and self._target.node is not None:
            self._target.node.clocks.met(theirs.member_id, theirs.protocol)
        if judgement.relation not in (Relation.PEER, Relation.ASIDE, Relation.REFUSED):
            self._target.act_soon()
        return judgement

    def unreachable(self, address: str, problem: OSError) -> None:
        """Nobody answers there. ConnectionRefusedError: the machine is there, its node not."""
        generations, reason = self._target.generations, (problem.strerror or str(problem)).lower()
        refused = isinstance(problem, ConnectionRefusedError)
        generations.neighbours.unreachable(address, refused=refused)
        generations.reachability.failed(address, reason, self._clock.monotonic_s())

    def opened(self, member_id: str) -> None:
        if (node := self._target.node) is not None:
            node.set_connected(member_id, connected=True)

    def closed(self, member_id: str) -> None:
        if (node := self._target.node) is not None:
            node.set_connected(member_id, connected=False)

    def peer_gone(self, member_id: str) -> None:
        self._target.generations.reachability.incoming_closed(member_id)
        if (node := self._target.node) is not None:
            node.peer_closed(member_id)

    def received(self, member_id: str, frame: list[Any]) -> str | None:
        node = self._target.node
        return node.receive(member_id, frame) if node is not None else None

    def refused(self, what: str, reason: str) -> None:
        self._target.generations.neighbours.refused(what, reason, self._clock.monotonic_s())

    def accepted(self, what: str) -> None:
        """Somebody said hello there and was not refused, whoever was before."""
        self._target.generations.neighbours.accepted(what, self._clock.monotonic_s())

    def met_other_key(self, theirs: Greeting) -> None:
        """A node that we dialed says that it has another secrets key. Nothing proves it."""
        self._target.generations.met_other_key(theirs)
