"""Scheduled tasks in the state: records that change only for who knows them as they are."""

from __future__ import annotations

from itertools import count

from heroctl_core.base.codec import pack, unpack
from heroctl_core.state.commands import Command, DeleteTask, NoteTask, PutTask
from heroctl_core.state.envelope import Envelope, encode, required_schema
from heroctl_core.state.extensions import TASKS
from heroctl_core.state.invariants import find_violations
from heroctl_core.state.lock_commands import BreakLock, TakeLock
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp
from heroctl_core.state.tasks import TASK_LOCK_PREFIX

NUMBERS = count(1)


def send(machine: StateMachine, command: Command) -> Outcome:
    number = next(NUMBERS)
    envelope = encode(Envelope(number.to_bytes(16), 0, "operator", "test", command))
    assert required_schema(envelope) == 8  # an older node would stop at it
    outcome = machine.apply(envelope, Stamp(number, number))
    assert find_violations(machine.view()) == []
    return outcome


def test_a_record_is_written_on_condition() -> None:
    """Of two that know the same record one has its way."""
    machine = StateMachine()
    assert send(machine, NoteTask("invoices", pack([1]), 0)) == Applied(1)
    assert isinstance(send(machine, NoteTask("invoices", pack([2]), 0)), Rejected)
    assert send(machine, NoteTask("invoices", pack([2]), 1)) == Applied(2)
    assert isinstance(send(machine, PutTask("invoices", pack([3]), 1)), Rejected)
    assert unpack(unpack(machine.get(TASKS, "invoices") or b"")["record"]) == [2]
    assert send(machine, DeleteTask("invoices", 2)) == Applied(3)


def test_a_claim_needs_the_lock_of_the_task() -> None:
    """Who slept while another one took it claims nothing."""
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


def test_only_what_people_ask_for_is_in_the_audit_log() -> None:
    """A task of every minute would push everything else out."""
    machine = StateMachine()
    for number, command in enumerate((NoteTask, PutTask, NoteTask)):
        assert send(machine, command("invoices", pack([number]), None)) == Applied(number + 1)
    assert machine.audit.number == 1
