"""Route transport events to the Raft node or to the generation logic.

Frames from members go to the node, and everything else to `GenerationActions`. All of this runs on
the engine thread.
"""

from __future__ import annotations

from typing import Any, Protocol

from ...base.clock import Clock
from ..consensus.node import RaftNode
from ..generations.actions import GenerationActions
from .authentication import Greeting
from .handshake import ITSELF, Hello, PeerClassification, Relation


class DispatchTarget(Protocol):
    """The part of the runtime that handles transport events."""

    generations: GenerationActions
    node: RaftNode | None

    def schedule_generation_check(self) -> None: ...
    def adopt_key(self, key_id: str, address: str) -> None: ...


class TransportDispatcher:
    """Receives the events of `Transport.poll` for one runtime."""

    def __init__(self, target: DispatchTarget, clock: Clock) -> None:
        self._runtime = target
        self._clock = clock

    def build_local_hello(self) -> Hello:
        return self._runtime.generations.build_hello()

    def on_hello(
        self, address: str | None, remote: Hello, judgement: PeerClassification
    ) -> PeerClassification:
        """Process a peer's handshake message and return the peer's final classification.

        The result is `judgement`, unless the peer must be refused. `address` is the dialed address,
        or None for an incoming connection.
        """
        now = self._clock.monotonic_s()
        reachability = self._runtime.generations.reachability
        reachability.record_hello(address, remote, now, is_itself=judgement.reason == ITSELF)
        judgement = self._runtime.generations.handle_hello(address, remote, judgement, now)
        if judgement.relation is Relation.PEER and address is None:
            reachability.on_incoming_opened(remote.member_id)
        if judgement.relation not in (Relation.PEER, Relation.SUSPENDED_PEER, Relation.REFUSED):
            self._runtime.schedule_generation_check()
        return judgement

    def on_dial_failed(self, address: str, problem: OSError) -> None:
        """Record a failed dial. ConnectionRefusedError means the host is up, but not the node."""
        generations = self._runtime.generations
        reason = (problem.strerror or str(problem)).lower()
        refused = isinstance(problem, ConnectionRefusedError)
        generations.neighbours.record_unreachable(address, refused=refused)
        generations.reachability.record_dial_failure(address, reason, self._clock.monotonic_s())

    def on_outgoing_opened(self, member_id: str) -> None:
        if (node := self._runtime.node) is not None:
            node.set_connected(member_id, connected=True)

    def on_outgoing_closed(self, member_id: str) -> None:
        if (node := self._runtime.node) is not None:
            node.set_connected(member_id, connected=False)

    def on_incoming_closed(self, member_id: str) -> None:
        """Handle the end of a member's last connection to this node."""
        self._runtime.generations.reachability.on_incoming_closed(member_id)
        if (node := self._runtime.node) is not None:
            node.on_peer_disconnected(member_id)

    def on_connection_stalled(self, address: str) -> None:
        if (node := self._runtime.node) is not None:
            node.latency.record_stalled_connection(address)

    def on_partial_frame(self, member_id: str) -> None:
        if (node := self._runtime.node) is not None:
            node.partial_frames.record_progress(member_id)

    def on_frame_received(self, member_id: str, frame: list[Any]) -> str | None:
        node = self._runtime.node
        return node.receive(member_id, frame) if node is not None else None

    def on_peer_refused(self, source: str, reason: str) -> None:
        self._runtime.generations.neighbours.record_refusal(
            source, reason, self._clock.monotonic_s()
        )

    def on_peer_accepted(self, source: str) -> None:
        """Record a successful handshake from `source`, which may have been refused before."""
        self._runtime.generations.neighbours.record_accepted(source, self._clock.monotonic_s())

    def on_key_proven(self, key_id: str, address: str) -> None:
        """Handle a member that this node dialed with another key, and that has proved it too."""
        self._runtime.adopt_key(key_id, address)

    def on_key_mismatch(self, remote: Greeting) -> None:
        """Handle a dialed node's unauthenticated claim to use a different secrets key."""
        self._runtime.generations.handle_key_mismatch(remote)
