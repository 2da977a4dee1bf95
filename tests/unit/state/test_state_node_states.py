"""Whether a catalogued node is heard, as the state keeps it."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core.base.codec import unpack
from heroctl_core.state.commands import Command, ExpireNode, PutNode, PutNodeState
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp

NOW_MS = 1_700_000_000_000


class Catalogued:
    """A state with the node n; each command comes a second after the one before."""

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


def test_a_state_stands_beside_what_was_put() -> None:
    """It keeps its revision, so that nobody meets a conflict, and a put keeps the state."""
    node = Catalogued()
    assert "state" not in node.row
    assert node.send(PutNodeState("n", "ready", None, 60)) == Applied(2)
    assert (node.row["revision"], node.row["state_ms"]) == (1, node.time_ms)
    since_ms = node.time_ms
    assert node.send(PutNode("n", "10.0.0.2", {}, {}, expect=1)) == Applied(3)
    seen = [node.row[key] for key in ("address", "state", "state_ms", "ttl_s")]
    assert seen == ["10.0.0.2", "ready", since_ms, 60]
    node.send(PutNodeState("n", "lost", "ready"))
    assert "ttl_s" not in node.row


def test_whoever_saw_another_state_changes_nothing() -> None:
    """A heartbeat and the leader's judgement may cross; the later one saw too little."""
    node = Catalogued()
    node.send(PutNodeState("n", "ready"))
    assert node.send(PutNodeState("n", "lost", "lost")) == Rejected(
        "conflict", "node n is in state ready, not lost", 2
    )
    assert isinstance(node.send(PutNodeState("n", "lost", "ready")), Applied)


def test_a_node_is_dropped_only_when_it_is_lost_since_then() -> None:
    """One that came back and was lost again has its time anew."""
    node = Catalogued()
    node.send(PutNodeState("n", "ready"))
    assert isinstance(node.send(ExpireNode("n", node.time_ms)), Rejected)
    node.send(PutNodeState("n", "lost", "ready"))
    lost_ms = node.time_ms
    assert node.send(ExpireNode("n", lost_ms - 1)) == Rejected(
        "conflict", "node n was heard again", 3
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
def test_bad_states_are_refused(command: Command, reason: str) -> None:
    """With the reason."""
    outcome = Catalogued().send(command)
    assert isinstance(outcome, Rejected) and outcome.reason == reason
