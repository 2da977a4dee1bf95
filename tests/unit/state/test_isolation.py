"""Other threads see all effects of a command at one moment, or none of them."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import count, groupby

import pytest

from heroctl_core import limits
from heroctl_core.state.acl_commands import (
    Bootstrap,
    DeleteToken,
    PutPolicy,
    PutRole,
    PutToken,
)
from heroctl_core.state.cluster_commands import CommitRestore, StageRows
from heroctl_core.state.command_kinds import Command, to_operation
from heroctl_core.state.commands import (
    CallExtension,
    CommitEffects,
    DeleteJob,
    PutJob,
    PutSetting,
    Transaction,
)
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.extensions import Extension
from heroctl_core.state.isolation import CommittedState
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp
from heroctl_core.state.rows import StateRows
from heroctl_core.state.tables import Table
from tests.harness.injectors.interleaving import interleave, interrupt_at
from tests.harness.isolation import list_addresses, read_as_another_thread

NOW_MS = 1_780_000_000_000
REQUEST_ID = b"r" * 16
ALLOW_ALL = {"resource": "*", "name": "*", "actions": ["*"], "effect": "allow"}
TOO_LARGE = bytes(limits.ROW_BYTES + 1)
JOB_WRITES = [PutJob("old", b"\x81\xa1a\x01", {}), PutJob("new", b"\x80", {}), DeleteJob("gone")]
ARCHIVE_ROW = b"\x81\xa8revision\x01"


def transact(*commands: Command) -> Transaction:
    return Transaction(list(map(to_operation, commands)))


def commit_effects(*changes: list[object]) -> CommitEffects:
    return CommitEffects("notes", 2, list(changes), None, None, [], None, 0, None, b"node", 0)


def commit_restore() -> CommitRestore:
    table = Table("jobs")
    table.put("new", ARCHIVE_ROW)
    fingerprints = {"jobs": table.fingerprint.to_bytes(32)}
    return CommitRestore("restore", 500, NOW_MS, fingerprints, paused=True, is_recorded=True)


APPLIED = {
    "transaction": transact(*JOB_WRITES, PutSetting("new", b"\x01")),
    "effects": commit_effects(["a", None], ["new", b"2"]),
    "call": CallExtension("notes", 2, b"2"),
    "reset of all tokens": Bootstrap("first", b"h" * 32, True),
    "restore": commit_restore(),
}
REJECTED = {
    "transaction": transact(*JOB_WRITES, DeleteJob("missing")),
    "call": CallExtension("notes", 2, b"too large"),
    "last administrator's policy": PutPolicy("all", []),
    "last administrator's role": PutRole("admins", []),
    "last administrator's token": PutToken("admin", "admin", b"h" * 32, []),
    "deletion of the last administrator": DeleteToken("admin"),
}


def write_notes(_rows: object, payload: bytes, _stamp: object) -> dict[str, bytes | None]:
    return {"a": None, "new": b"2", "z": TOO_LARGE if payload == b"too large" else payload}


def apply(machine: StateMachine, command: Command, request_id: bytes = REQUEST_ID) -> Outcome:
    envelope = Envelope(request_id, NOW_MS, "operator", "test", command)
    return machine.apply(encode(envelope), Stamp(1, NOW_MS))


def make_machine() -> StateMachine:
    machine = StateMachine()
    machine.register([Extension("notes", write_notes, version=2)])
    commands = [
        PutJob("old", b"\x80", {}),
        PutJob("gone", b"\x80", {}),
        CommitEffects("notes", 1, [["a", b"1"]], None, None, [], None, 0, None, b"node", 0),
        PutPolicy("all", [ALLOW_ALL]),
        PutRole("admins", ["all"]),
        PutToken("admin", "admin", b"h" * 32, [], roles=["admins"]),
        PutToken("guest", "guest", b"h" * 32, []),
        StageRows("restore", "", []),
        StageRows("restore", "jobs", [["new", ARCHIVE_ROW]]),
    ]
    for number, command in enumerate(commands):
        assert isinstance(apply(machine, command, number.to_bytes(16)), Applied), command
    return machine


def observe_each_line(command: Command) -> tuple[Outcome, list[dict[object, object]]]:
    """Apply a command, and return its outcome and each distinct state that a reader could see."""
    machine = make_machine()
    finished = make_machine()
    apply(finished, command)
    addresses = {("jobs", "new"), ("ext-notes", "new")}
    addresses |= list_addresses(machine) | list_addresses(finished)
    revision = machine.revision
    states = []

    def observe() -> None:
        states.append(read_as_another_thread(machine, addresses))
        if machine.revision > revision:
            assert machine.has_outcome(REQUEST_ID)
        else:
            assert not machine.history.read_after(revision, 10)

    outcome = interleave(partial(apply, machine, command), observe, "line")
    observe()  # A compiled state machine has no lines to observe.
    assert states[-1] == read_as_another_thread(finished, addresses)
    return outcome, [state for state, _ in groupby(states)]


@pytest.mark.parametrize("command", APPLIED.values(), ids=APPLIED)
def test_applied_command_becomes_visible_at_one_moment(command: Command) -> None:
    outcome, states = observe_each_line(command)
    assert isinstance(outcome, Applied)
    assert len(states) == 2


@pytest.mark.parametrize("command", REJECTED.values(), ids=REJECTED)
def test_rejected_command_is_never_visible(command: Command) -> None:
    outcome, states = observe_each_line(command)
    assert isinstance(outcome, Rejected)
    assert len(states) == 1


READS: dict[str, Callable[[CommittedState], object]] = {
    "replaced row": lambda state: state.get("jobs", "old"),
    "deleted row": lambda state: state.get("jobs", "gone"),
    "added row": lambda state: state.get("jobs", "new"),
    "fingerprint": lambda state: state.get_totals("jobs").fingerprint,
    "rows": lambda state: state.copy_rows("jobs"),
}


def write_unfinished_command(rows: StateRows) -> None:
    rows.put("jobs", "old", b"uncommitted")
    rows.put("jobs", "new", b"uncommitted")
    rows.delete("jobs", "gone")


def undo_unfinished_command(rows: StateRows) -> None:
    rows.put("jobs", "old", b"committed")
    rows.delete("jobs", "new")
    rows.put("jobs", "gone", b"committed")
    rows.publish()


def start_next_command(rows: StateRows) -> None:
    rows.publish()
    write_unfinished_command(rows)


@pytest.mark.parametrize("read", READS.values(), ids=READS)
@pytest.mark.parametrize(
    ("before", "meanwhile"),
    [
        (StateRows.publish, write_unfinished_command),
        (StateRows.publish, start_next_command),
        (write_unfinished_command, undo_unfinished_command),
    ],
)
def test_interrupted_read_returns_committed_data(
    read: Callable[[CommittedState], object],
    before: Callable[[StateRows], None],
    meanwhile: Callable[[StateRows], None],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for module in ("table_view", "tables", "isolation"):  # Fewer parts mean fewer steps.
        monkeypatch.setattr(f"heroctl_core.state.{module}.PART_COUNT", 2)
    for step in count(1):
        rows = StateRows()
        rows.put("jobs", "old", b"committed")
        rows.put("jobs", "gone", b"committed")
        rows.publish()
        expected = read(rows.committed)
        before(rows)

        def check(rows: StateRows = rows, expected: object = expected) -> None:
            assert read(rows.committed) == expected

        if not interrupt_at(check, partial(meanwhile, rows), step):
            break
    assert step > 10
