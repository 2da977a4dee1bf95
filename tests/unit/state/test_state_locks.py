"""Locks as the state keeps them: a row while somebody holds one, whose revision is the fence."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.base.codec import unpack
from heroctl_core.state.cluster_commands import CommitRestore, StageRows
from heroctl_core.state.command_kinds import to_operation
from heroctl_core.state.commands import (
    Command,
    Expectation,
    PutJob,
    Transaction,
)
from heroctl_core.state.envelope import LOCKS_SCHEMA, Envelope, encode, required_schema
from heroctl_core.state.invariants import find_violations
from heroctl_core.state.lock_commands import BreakLock, DropLocks, TakeLock
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp
from heroctl_core.state.rows import LOCKS
from heroctl_core.state.staging import user_data_fingerprints

NOW_MS = 1_700_000_000_000
ONE, OTHER = b"1" * 16, b"2" * 16
UNDER = Transaction([to_operation(Expectation(LOCKS, "invoices", 1))])


class Locked:
    """A state in which one lock is held; each command comes a second after the one before."""

    def __init__(self) -> None:
        self.machine = StateMachine()
        self.time_ms = NOW_MS
        assert self.send(take()) == Applied(1)

    def send(self, command: Command) -> Outcome:
        self.time_ms += 1000
        envelope = Envelope(self.time_ms.to_bytes(16), NOW_MS, "ci", "test", command)
        return self.machine.apply(encode(envelope), Stamp(1, self.time_ms))

    def row(self, name: str = "invoices") -> dict[str, Any] | None:
        row = self.machine.get(LOCKS, name)
        return None if row is None else unpack(row)


def take(name: str = "invoices", lease: bytes = ONE, **fields: Any) -> TakeLock:
    return TakeLock(name, lease, **({"holder": "web-1", "ttl_ms": 15_000} | fields))


def test_a_lock_is_taken_once() -> None:
    """Its row says who, since when and for what; who comes later is told."""
    state = Locked()
    found = state.row()
    assert found is not None
    assert (found["holder"], found["ttl_ms"], found["revision"]) == ("web-1", 15_000, 1)
    assert state.send(take(lease=OTHER)) == Rejected(
        "conflict", "lock invoices is held by web-1", 1
    )
    again = state.send(take("reports"))
    assert isinstance(again, Rejected) and "this lease holds invoices already" in again.message
    assert find_violations(state.machine.view()) == []


def test_a_drop_hits_only_its_own_lease() -> None:
    """So one that comes late frees nobody else's lock; the next holder has a higher fence."""
    state = Locked()
    late = DropLocks([["invoices", ONE], ["reports", ONE]])
    assert state.send(late) == Applied(2)
    assert state.row() is None and not state.machine.leases
    assert state.send(take(lease=OTHER)) == Applied(3)
    assert isinstance(state.send(late), Rejected)
    found = state.row()
    assert found is not None and (found["lease"], found["revision"]) == (OTHER, 3)


@pytest.mark.parametrize("at_once", [False, True])
def test_a_broken_lock_is_not_renewed(at_once: bool) -> None:
    """It stays until its ttl is over, with the same fence, or is free at once."""
    state = Locked()
    assert state.send(BreakLock("invoices", at_once)) == Applied(2)
    assert state.machine.leases == ({} if at_once else {ONE: ("invoices", 15_000, True)})
    found = state.row()
    assert at_once == (found is None)
    assert found is None or (found["revision"], found["broken_ms"]) == (1, state.time_ms)
    assert find_violations(state.machine.view()) == []
    if not at_once:
        assert state.send(BreakLock("invoices")) == Applied(3)
        assert (state.row() or {})["broken_ms"] == state.time_ms - 1000


@pytest.mark.parametrize(
    ("command", "reason", "words"),
    [
        (take("../x"), "invalid", "lock name"),
        (take("a", b"short"), "invalid", "a lease has 16 bytes"),
        (take("a", OTHER, holder=""), "invalid", "holder must be text"),
        (take("a", OTHER, note="\n"), "invalid", "note has a control"),
        (take("a", OTHER, ttl_ms=4_999), "invalid", "ttl_ms is 4999, allowed: 5 000 to 120 000"),
        (take("a", OTHER, ttl_ms=120_001), "invalid", "ttl_ms is 120001"),
        (take("a", OTHER, ttl_ms=True), "invalid", "ttl_ms is True"),
        (DropLocks([["a", ONE]]), "not_found", "no lock is held by such a lease"),
        (DropLocks([]), "not_found", "no lock"),
        (DropLocks([["a", ONE]] * 501), "too_large", "501 locks at once"),
        (DropLocks([["a"]]), "invalid", "must be a list"),
        (BreakLock("a"), "not_found", "lock a does not exist"),
        (BreakLock("invoices", 1), "invalid", "at_once is 1"),  # type: ignore[arg-type]
    ],
)
def test_what_makes_no_sense_is_refused(command: Command, reason: str, words: str) -> None:
    """With the reason, and nothing is changed."""
    state = Locked()
    outcome = state.send(command)
    assert isinstance(outcome, Rejected), outcome
    assert outcome.reason == reason and words in outcome.message
    assert state.machine.revision == 1


def test_locks_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader looks at each of them once a second."""
    monkeypatch.setattr(limits, "LOCKS", 1)
    outcome = Locked().send(take("reports", OTHER))
    assert outcome == Rejected("too_large", "1 locks are held already", 1)


def test_a_transaction_can_depend_on_a_lock() -> None:
    """On its fence: under that of another holder it has no effect."""
    state = Locked()
    put = to_operation(PutJob("web", b"\x80", {}))
    held, lost = (to_operation(Expectation(LOCKS, "invoices", fence)) for fence in (1, 9))
    assert state.send(Transaction([held, put])) == Applied(2)
    refused = state.send(Transaction([lost, put]))
    assert isinstance(refused, Rejected) and refused.reason == "conflict"
    assert refused.message == "operation 1: lock invoices is at revision 1, not at 9"


@pytest.mark.parametrize("command", [take(), DropLocks([]), BreakLock("a"), UNDER])
def test_every_voter_must_know_locks(command: Command) -> None:
    """None of this enters a log that a node of an older release has to apply."""
    assert required_schema(encode(Envelope(b"r" * 16, 1, "a", "b", command))) == LOCKS_SCHEMA


def test_only_a_break_is_in_the_audit_log() -> None:
    """Locks come and go by thousands."""
    state = Locked()
    state.send(DropLocks([["invoices", ONE]]))
    assert state.machine.audit.number == 0
    state.send(take(lease=OTHER))
    state.send(BreakLock("invoices"))
    assert [record[6] for record in state.machine.audit.iter_newest_first()] == ["invoices"]


def test_locks_are_in_dumps_only_while_there_are_any() -> None:
    """A node of an older release can load a dump without them; who loads one has the leases."""
    state = Locked()
    dump = state.machine.dump()
    assert LOCKS in dump.view.kinds
    loaded = StateMachine()
    loaded.load_dump(
        dump.view.rows(), dump.serialize_requests(), b"", revision=1, epoch=1, time_ms=state.time_ms
    )
    assert loaded.leases == {ONE: ("invoices", 15_000, False)}
    state.send(DropLocks([["invoices", ONE]]))
    assert LOCKS not in state.machine.view().kinds


def test_a_restore_into_the_running_cluster_leaves_locks_alone() -> None:
    """They are in no archive, and who takes one while somebody restores is in nobody's way."""
    state = Locked()
    before = user_data_fingerprints(state.machine.view().tables)
    state.send(take("reports", OTHER))
    assert user_data_fingerprints(state.machine.view().tables) == before
    state.send(StageRows("r", "", []))
    assert isinstance(state.send(StageRows("r", LOCKS, [["x", b"\x80"]])), Rejected)
    done = state.send(CommitRestore("r", 0, 0, {}, seen=before))
    assert isinstance(done, Applied), done
    assert state.machine.count(LOCKS) == 2 == len(state.machine.leases)
