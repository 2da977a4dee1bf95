"""What an operator has to know of who is reached where: others that do not answer at their address,
this node at its own one, and a second node of a member's name.

Each node dials every other one, and hears it on the connection that the other one made. So a node
that nobody reaches still reaches the others, and only waits. It then dials its own address, which
tells it what the others see. Used by the engine's thread only.
"""

from __future__ import annotations

import logging
import math
from collections import Counter
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from ...base.formatting import in_command
from ..network.handshake import Hello

if TYPE_CHECKING:
    from ..generations.neighbours import RaftSettings
    from ..node import RaftNode

# A restart takes less.
_GRACE_S: Final = 3.0
_FORGOTTEN_AFTER_S: Final = 15.0

log = logging.getLogger("heroctl.raft")


@dataclass(frozen=True, slots=True)
class _Failure:
    """Why nobody answers at an address, and when that was found last; since when nobody does, and
    when it was tried last."""

    reason: str
    found_s: float
    since_s: float
    at_s: float


class Reachability:
    """The failed dials and the incoming connections of one node."""

    def __init__(self, settings: RaftSettings, address: str) -> None:
        """`address` is where other members reach this node."""
        self._settings = settings
        self._address = address
        self._failures: dict[str, _Failure] = {}
        self._incoming = Counter[str]()  # open connections by member
        self._reached_s = -math.inf
        self.reaches_itself = False  # the address led here
        self.warnings: tuple[str, ...] = ()

    def begin(self, now_s: float) -> None:
        """Everything begins again: the others have a moment to connect."""
        self._reached_s = now_s

    # -- what the transport tells

    def failed(self, address: str, reason: str, now_s: float) -> None:
        """Nobody answered there. Of causes that take turns the first one stays."""
        found = self._failures.get(address) or _Failure(reason, now_s, now_s, now_s)
        if reason == found.reason or now_s - found.found_s >= _GRACE_S:
            found = replace(found, reason=reason, found_s=now_s)
        self._failures[address] = replace(found, at_s=now_s)

    def met(self, address: str | None, theirs: Hello, now_s: float, *, is_itself: bool) -> None:
        """A node said hello, at an address that this one dialed or, None, on a connection to it."""
        if address is None:
            self._reached_s = self._reached_s if is_itself else now_s
        elif address == self._address and not is_itself:
            self._failures.pop(address, None)
            self.failed(address, f"another process answers there, {theirs.name}", now_s)
        else:
            self._failures.pop(address, None)
            self.reaches_itself |= is_itself and address == self._address

    def incoming_opened(self, member_id: str) -> None:
        """A peer has connected to this node."""
        self._incoming[member_id] += 1

    def incoming_closed(self, member_id: str) -> None:
        """A connection that a peer had made has ended."""
        self._incoming[member_id] -= 1

    # -- what follows

    def is_reached(self, now_s: float) -> bool:
        """Whether others reach this node, as far as they had time to."""
        return now_s - self._reached_s < _GRACE_S or any(n > 0 for n in self._incoming.values())

    def update(self, node: RaftNode | None, peers: Mapping[str, Hello], now_s: float) -> None:
        """Sets `warnings` anew; the log has each of them once. `peers` are the nodes of the same
        generation, by member id."""
        for address, failure in list(self._failures.items()):
            if now_s - failure.at_s > _FORGOTTEN_AFTER_S:
                del self._failures[address]
        found = [*self._unreached(node, peers, now_s), *self._itself(node, now_s)]
        if node is not None:
            found += namesakes(node, self._settings.node_name, peers, now_s)
        for warning in found:
            if warning not in self.warnings:
                log.warning("%s", warning)
        self.warnings = tuple(found)

    def _unreached(
        self, node: RaftNode | None, peers: Mapping[str, Hello], now_s: float
    ) -> Iterator[str]:
        """The others that should answer and do not."""
        if self._failures:
            names = _awaited(node, peers)
            if not _is_member(node):  # whoever may let it in
                names |= {address: name for name, address in self._settings.peers.items()}
            for address, failure in sorted(self._failures.items()):
                name = names.get(address, "" if _is_member(node) else "a member")
                if name and address != self._address and now_s - failure.since_s >= _GRACE_S:
                    yield f"{name} is not reached at {address}: {failure.reason}"

    def _itself(self, node: RaftNode | None, now_s: float) -> Iterator[str]:
        """This node, when nobody reaches it."""
        if not self._address or self.is_reached(now_s):
            return
        if failure := self._failures.get(self._address):
            reason = failure.reason
        elif node is not None and node.connected and _is_member(node):
            reason = "no other node connects to it"
        else:
            return
        yield (
            f"{self._settings.node_name} is not reached at {self._address}: {reason}. The others "
            "know that address from raft.advertise, or from this node's own entry in raft.peers; "
            f"it listens at {self._settings.listen}"
        )


def _is_member(node: RaftNode | None) -> bool:
    return node is not None and node.member_id in node.configuration.members


def _awaited(node: RaftNode | None, peers: Mapping[str, Hello]) -> dict[str, str]:
    """The names of the others, by the address where they say that they answer."""
    members = node.configuration.members.values() if node is not None else ()
    return {h.address: h.name for h in peers.values()} | {m.address: m.name for m in members}


def namesakes(
    node: RaftNode, own_name: str, peers: Mapping[str, Hello], now_s: float
) -> Iterator[str]:
    """Who runs beside a member of its name, or beside this node; and who waits for the place of a
    member that is gone."""
    members = node.configuration.members
    by_name = {spec.name: m for m, spec in members.items()}
    alive = node.connected | {m for m, at_s in node.heard.items() if now_s - at_s < _GRACE_S}
    here = {m: theirs.name for m, theirs in peers.items() if m in alive} | {
        node.member_id: own_name
    }
    waiting = {name for m, name in here.items() if m not in members and name in by_name}
    for name in sorted(name for name in waiting if by_name[name] not in here.keys() | alive):
        yield (
            f"a new node {name} takes the place of the member of that name when that was silent "
            f"for {node.timing.missing_s:g} s; sooner: heroctl cluster remove {in_command(name)}"
        )
    for member_id, theirs in sorted(peers.items()):
        other = node.member_id if theirs.name == own_name else by_name.get(theirs.name, member_id)
        if other in members and members[other].address == theirs.address:
            continue  # what was there is gone, though it was heard a moment ago
        if other != member_id and member_id in alive and other in alive | {node.member_id}:
            yield (
                f"{theirs.name} also runs at {theirs.address}: two nodes have one node.name. Give "
                "the newer one another name, or stop it; it would take the other's place when that "
                f"one is silent for {node.timing.missing_s:g} s"
            )
