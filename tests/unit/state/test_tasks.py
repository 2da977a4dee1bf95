"""Task records in the state machine: conditional writes, fencing and auditing."""

from __future__ import annotations

from itertools import count

from heroctl_core.base.codec import pack, unpack
from heroctl_core.state.commands import Command, DeleteTask, NoteTask, PutTask
from heroctl_core.state.envelope import Envelope, encode, required_schema
from heroctl_core.state.extensions import TASKS
from heroctl_core.state.invariants import find_violations
from heroctl_core.state.lock_commands import BreakLock, TakeLock
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.names import TASK_LOCK_PREFIX
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp

NUMBERS = count(1)


def send(machine: StateMachine, command: Command) -> Outcome:
    number = next(NUMBERS)
    envelope = encode(Envelope(number.to_bytes(16), 0, "operator", "test", command))
    assert required_schema(envelope) == 8  # An older node would stop at it.
    outcome = machine.apply(envelope, Stamp(number, number))
    assert find_violations(machine.view()) == []
    return outcome


def test_task_record_is_written_conditionally() -> None:
    machine = StateMachine()
    assert send(machine, NoteTask("invoices", pack([1]), 0)) == Applied(1)
    assert isinstance(send(machine, NoteTask("invoices", pack([2]), 0)), Rejected)
    assert send(machine, NoteTask("invoices", pack([2]), 1)) == Applied(2)
    assert isinstance(send(machine, PutTask("invoices", pack([3]), 1)), Rejected)
    assert unpack(unpack(machine.get(TASKS, "invoices") or b"")["record"]) == [2]
    assert send(machine, DeleteTask("invoices", 2)) == Applied(3)


def test_claim_requires_the_current_task_lock() -> None:
    machine = StateMachine()
    assert isinstance(send(machine, NoteTask("invoices", pack([1]), 0, 1)), Rejected)
    assert send(
        machine, TakeLock(TASK_LOCK_PREFIX + "invoices", b"l" * 16, "n1", 15_000)
    ) == Applied(1)
    assert send(machine, NoteTask("invoices", pack([1]), 0, 1)) == Applied(2)
    assert send(machine, BreakLock(TASK_LOCK_PREFIX + "invoices", at_once=True)) == Applied(3)
    assert send(
        machine, TakeLock(TASK_LOCK_PREFIX + "invoices", b"m" * 16, "n2", 15_000)
    ) == Applied(4)
    assert isinstance(send(machine, NoteTask("invoices", pack([2]), 2, 1)), Rejected)


def test_only_operator_changes_to_tasks_are_audited() -> None:
    """A task that runs every minute would push all other records out."""
    machine = StateMachine()
    for number, command in enumerate((NoteTask, PutTask, NoteTask)):
        assert send(machine, command("invoices", pack([number]), None)) == Applied(number + 1)
    assert machine.audit.number == 1
