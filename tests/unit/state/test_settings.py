"""Settings: named JSON values, stored in a section that older nodes preserve."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core.base.codec import pack, unpack
from heroctl_core.base.kinds import KINDS
from heroctl_core.state.command_kinds import to_operation
from heroctl_core.state.commands import (
    Command,
    DeleteSetting,
    Expectation,
    PutJob,
    PutSetting,
    RevertSetting,
    Transaction,
)
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.extensions import Extension
from heroctl_core.state.invariants import find_violations
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp

SETTINGS = KINDS["setting"].table


def send(machine: StateMachine, command: Command, *, rules: int | None = None) -> Outcome:
    """Apply a command, optionally as the older command version `rules`, and return its outcome."""
    number = machine.audit.number + 1
    parts = unpack(encode(Envelope(number.to_bytes(16), 0, "operator", "test", command)))
    parts[1] = rules or parts[1]
    outcome = machine.apply(pack(parts), Stamp(number, number))
    assert find_violations(machine.view()) == []
    return outcome


def put(value: object, expect: int | None = None) -> PutSetting:
    return PutSetting("limits", pack(value), expect)


def row(machine: StateMachine) -> dict[str, Any]:
    fields: dict[str, Any] = unpack(machine.get(SETTINGS, "limits") or b"")
    return fields


def test_setting_is_versioned_reverted_and_deleted() -> None:
    machine = StateMachine()
    assert send(machine, put([1])) == Applied(1)
    assert send(machine, put({"a": None}, 1)) == Applied(2)
    assert send(machine, put(3, 1)) == Rejected(
        "conflict", "setting limits is at revision 2, not at 1", 2
    )
    assert send(machine, RevertSetting("limits")) == Applied(3)
    assert (unpack(row(machine)["value"]), row(machine)["version"]) == ([1], 3)
    assert send(machine, DeleteSetting("limits", 3)) == Applied(4)
    assert machine.view().kinds == StateMachine().view().kinds


@pytest.mark.parametrize(
    "part", [put(1), Expectation(SETTINGS, "limits", 0)], ids=["put", "expectation"]
)
def test_old_transaction_version_rejects_settings(part: Any) -> None:
    """An entry that an older node rejected must have the same outcome here."""
    both = Transaction([to_operation(PutJob("web", b"\x80", {})), to_operation(part)])
    assert isinstance(send(StateMachine(), both, rules=2), Rejected)
    assert isinstance(send(StateMachine(), both), Applied)


def test_settings_section_name_is_reserved() -> None:
    with pytest.raises(ValueError, match="extension name heroctl-settings is reserved"):
        Extension("heroctl-settings", lambda *_: {})
