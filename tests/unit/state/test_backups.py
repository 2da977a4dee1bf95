"""Backup records in the state machine: limits, validation and compatibility."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import count

import pytest

from heroctl_core import limits
from heroctl_core.state.cluster_commands import DeleteBackupRecord, PutBackupRecord
from heroctl_core.state.commands import Command
from heroctl_core.state.envelope import Envelope, encode, required_schema
from heroctl_core.state.invariants import find_violations
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp
from heroctl_core.state.rows import BACKUPS

NOW_MS = 1_700_000_000_000
RECORD = b"\x80"
_ids: Iterator[int] = count(1)


def send(machine: StateMachine, command: Command) -> Outcome:
    envelope = Envelope(next(_ids).to_bytes(16), NOW_MS, "leader", "local", command)
    return machine.apply(encode(envelope), Stamp(1, NOW_MS))


def names(machine: StateMachine) -> list[str]:
    return [name for name, _ in machine.view().by_name(BACKUPS)]


@pytest.mark.slow
def test_oldest_record_of_the_same_type_is_evicted() -> None:
    """Age is by creation, so rewriting a record does not protect it."""
    machine = StateMachine()
    send(machine, PutBackupRecord("test/1", RECORD))
    for number in range(limits.BACKUP_RECORDS, 0, -1):
        send(machine, PutBackupRecord(f"run/{number:03d}", RECORD))
    oldest = f"run/{limits.BACKUP_RECORDS:03d}"
    send(machine, PutBackupRecord(oldest, b"\x81\xa1a\x01"))
    assert len(names(machine)) == 1 + limits.BACKUP_RECORDS and oldest in names(machine)
    send(machine, PutBackupRecord("run/999", RECORD))
    assert len(names(machine)) == 1 + limits.BACKUP_RECORDS
    assert oldest not in names(machine) and {"run/999", "test/1"} <= set(names(machine))
    assert find_violations(machine.view()) == []


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        (PutBackupRecord("run/1", RECORD, expect=0), "conflict"),
        (PutBackupRecord("run/2", RECORD, expect=1), "conflict"),
        (PutBackupRecord("../run", RECORD), "invalid"),
        (PutBackupRecord("run/2", b""), "invalid"),
        (PutBackupRecord("run/2", bytes(limits.BACKUP_RECORD_BYTES + 1)), "too_large"),
        (DeleteBackupRecord("run/2"), "not_found"),
        (DeleteBackupRecord("run/1", expect=9), "conflict"),
    ],
)
def test_invalid_record_command_is_rejected(command: Command, reason: str) -> None:
    machine = StateMachine()
    send(machine, PutBackupRecord("run/1", RECORD))
    outcome = send(machine, command)
    assert isinstance(outcome, Rejected) and outcome.reason == reason
    assert names(machine) == ["run/1"]


def test_empty_backup_table_is_omitted_from_raft_snapshots() -> None:
    """Nodes of the previous release do not know the table and must load our snapshots."""
    machine = StateMachine()
    assert BACKUPS not in machine.view().kinds and BACKUPS not in machine.fingerprints()
    assert isinstance(send(machine, PutBackupRecord("run/1", RECORD)), Applied)
    assert BACKUPS in machine.view().kinds and machine.fingerprints()[BACKUPS]
    other = StateMachine()
    other.load(machine.view().rows(), revision=1, epoch=1, time_ms=NOW_MS)
    assert other.fingerprints() == machine.fingerprints()


def test_backup_commands_require_schema_5() -> None:
    for command in (PutBackupRecord("run/1", RECORD), DeleteBackupRecord("run/1")):
        assert required_schema(encode(Envelope(bytes(16), NOW_MS, "a", "b", command))) == 5
