"""Apply commands to a state machine, and read the resulting rows."""

from __future__ import annotations

from typing import Any

from heroctl_core.base.codec import unpack
from heroctl_core.state.commands import (
    Command,
)
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp

NOW_MS = 1_700_000_000_000
RULE = {"resource": "job", "name": "web-*", "actions": ["write", "read"], "effect": "allow"}
HASH = b"h" * 32


class CommandSender:
    def __init__(self, *commands: Command) -> None:
        self.machine = StateMachine()
        self.sent = 0
        for command in commands:
            assert isinstance(self.send(command), Applied)

    def send(self, command: Command) -> Outcome:
        self.sent += 1
        envelope = Envelope(self.sent.to_bytes(16), NOW_MS, "operator", "test", command)
        return self.machine.apply(encode(envelope), Stamp(self.sent, NOW_MS))

    def refused(self, command: Command) -> tuple[str, str]:
        outcome = self.send(command)
        assert isinstance(outcome, Rejected)
        return outcome.reason, outcome.message

    def row(self, kind: str, key: str) -> dict[str, Any]:
        row = self.machine.get(kind, key)
        assert row is not None
        fields: dict[str, Any] = unpack(row)
        return fields
