"""Store rows as an older release would have, without today's checks before a proposal."""

from __future__ import annotations

from typing import Protocol

from heroctl_core.services.writes import new_request_id, unwrap_outcome
from heroctl_core.state.commands import Command
from heroctl_core.state.envelope import Envelope, encode
from tests.harness.in_memory.replicator import InMemoryReplicator


class Replicated(Protocol):
    """Anything with an in-memory replicator."""

    replicator: InMemoryReplicator


def store(node: Replicated, *commands: Command) -> None:
    """Apply the commands. The state machine must accept each."""
    for command in commands:
        request_id = new_request_id()
        envelope = Envelope(request_id, node.replicator.time_ms(), "operator", "local", command)
        unwrap_outcome(node.replicator.propose(encode(envelope), request_id).result())
