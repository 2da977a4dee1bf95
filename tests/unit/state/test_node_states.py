"""The liveness state of catalog nodes in the state machine."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core.base.codec import unpack
from heroctl_core.state.commands import Command, ExpireNode, PutNode, PutNodeState
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp

NOW_MS = 1_700_000_000_000


class NodeState:
    """A state machine that contains the node `n` and advances one second per command."""

    def __init__(self) -> None:
        self.machine = StateMachine()
        self.time_ms = NOW_MS
        self.send(PutNode("n", "10.0.0.1", {}, {}))

    def send(self, command: Command) -> Outcome:
        self.time_ms += 1000
        envelope = Envelope(self.time_ms.to_bytes(16), NOW_MS, "operator", "test", command)
        return self.machine.apply(encode(envelope), Stamp(1, self.time_ms))

    @property
    def row(self) -> dict[str, Any]:
        fields: dict[str, Any] = unpack(self.machine.get("nodes", "n") or b"\x80")
        return fields


def test_liveness_state_is_independent_of_puts() -> None:
    """A state change keeps the revision, so it causes no conflict, and a put keeps the state."""
    node = NodeState()
    assert "state" not in node.row
    assert node.send(PutNodeState("n", "ready", None, 60)) == Applied(2)
    assert (node.row["revision"], node.row["state_ms"]) == (1, node.time_ms)
    since_ms = node.time_ms
    assert node.send(PutNode("n", "10.0.0.2", {}, {}, expect=1)) == Applied(3)
    seen = [node.row[key] for key in ("address", "state", "state_ms", "ttl_s")]
    assert seen == ["10.0.0.2", "ready", since_ms, 60]
    node.send(PutNodeState("n", "lost", "ready"))
    assert "ttl_s" not in node.row


def test_state_change_requires_the_expected_previous_state() -> None:
    """A heartbeat can race with the leader marking the node as lost."""
    node = NodeState()
    node.send(PutNodeState("n", "ready"))
    assert node.send(PutNodeState("n", "lost", "lost")) == Rejected(
        "conflict", "node n is in state ready, not lost", 2
    )
    assert isinstance(node.send(PutNodeState("n", "lost", "ready")), Applied)


def test_node_expires_only_if_lost_since_the_given_time() -> None:
    node = NodeState()
    node.send(PutNodeState("n", "ready"))
    assert isinstance(node.send(ExpireNode("n", node.time_ms)), Rejected)
    node.send(PutNodeState("n", "lost", "ready"))
    lost_ms = node.time_ms
    assert node.send(ExpireNode("n", lost_ms - 1)) == Rejected(
        "conflict", "node n has sent another heartbeat", 3
    )
    assert isinstance(node.send(ExpireNode("n", lost_ms)), Applied)
    assert node.machine.count("nodes") == 0


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        (PutNodeState("other", "ready"), "not_found"),
        (PutNodeState("n", "asleep"), "invalid"),
        (PutNodeState("n", "ready", None, 0), "invalid"),
        (PutNodeState("n", "ready", None, True), "invalid"),
        (ExpireNode("other", 1), "not_found"),
    ],
)
def test_invalid_state_command_is_rejected(command: Command, reason: str) -> None:
    outcome = NodeState().send(command)
    assert isinstance(outcome, Rejected) and outcome.reason == reason
