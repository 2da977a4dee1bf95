"""A state machine with the extension that the command strategies call."""

from __future__ import annotations

from heroctl_core.state.extensions import CallStamp, Extension, Refusal
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.table_view import TableView


def apply_note(
    rows: TableView, payload: bytes, stamp: CallStamp
) -> dict[str, bytes | None] | Refusal:
    """Write, delete or refuse, depending on the existing rows."""
    if not payload:
        return Refusal("invalid", "an empty note")
    key = f"{payload[0] % 4}"
    return {key: None if rows.get(key) else payload, "newest": b"%d" % stamp.revision}


def make_machine_with_notes() -> StateMachine:
    machine = StateMachine()
    machine.register([Extension("notes", apply_note)])
    return machine
