"""Transactions in the state machine: one revision, or no effect at all."""

from __future__ import annotations

from typing import Any

import pytest

from heroctl_core import limits
from heroctl_core.state.acl_commands import PutPolicy
from heroctl_core.state.command_kinds import Command, from_operation, to_operation
from heroctl_core.state.commands import (
    AppendMetrics,
    DeleteIngress,
    DeleteJob,
    PutIngress,
    PutJob,
    PutKeyring,
    PutNode,
    PutSecret,
    Transaction,
)
from heroctl_core.state.envelope import Envelope, encode
from heroctl_core.state.invariants import find_violations
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Applied, Outcome, Rejected, Stamp

SPEC = {"host": "shop.example.org", "job": "web", "path": "/", "port": 80, "tls": True}


class Machine:
    """A state machine that applies encoded commands."""

    def __init__(self) -> None:
        self.state = StateMachine()
        self._number = 0

    def apply(self, command: Command) -> Outcome:
        self._number += 1
        envelope = Envelope(self._number.to_bytes(16), 1000, "operator", "test", command)
        return self.state.apply(encode(envelope), Stamp(self._number, 1000))

    def transact(self, *parts: Command | list[Any]) -> Outcome:
        """Apply a transaction of commands and raw operations, and return its outcome."""
        return self.apply(
            Transaction([p if isinstance(p, list) else to_operation(p) for p in parts])
        )

    def capture_state(self) -> object:
        """Return everything that a rejected transaction must leave unchanged."""
        rows = self.state._rows
        return (
            list(self.state.view().rows()),
            self.state.fingerprints(),
            self.state.revision,
            rows.row_count,
            rows.events,
            dict(rows.job_references.counts),
            dict(rows.location_references.counts),
            {job: set(routes) for job, routes in rows.job_references.keys.items()},
            {location: set(routes) for location, routes in rows.location_references.keys.items()},
            {host: set(routes) for host, routes in rows.host_references.keys.items()},
            dict(rows.acl_references.counts),
            len(self.state.history),
        )


@pytest.fixture
def machine() -> Machine:
    created = Machine()
    created.apply(PutJob("web", b"\x80", {}))
    created.apply(PutJob("old", b"\x80", {}))
    created.apply(PutIngress("shop", SPEC))
    return created


def as_rejection(outcome: Outcome) -> Rejected:
    assert isinstance(outcome, Rejected)
    return outcome


def test_all_operations_and_events_share_one_revision(machine: Machine) -> None:
    before = machine.state.revision
    outcome = machine.transact(
        PutJob("cart", b"\x80", {}),
        PutIngress("cart", {**SPEC, "path": "/cart", "job": "cart"}),
        PutSecret("db", b"sealed", {}),
        PutNode("node-1", "10.0.0.1:1", {}, {}),
        DeleteJob("old"),
    )
    assert outcome == Applied(before + 1)
    assert machine.state.revision == before + 1
    events = machine.state.history.read_after(before, 100)
    assert [(revision, kind, key, gone) for revision, kind, key, _, gone in events] == [
        (before + 1, "jobs", "cart", False),
        (before + 1, "ingress", "cart", False),
        (before + 1, "secrets", "db", False),
        (before + 1, "nodes", "node-1", False),
        (before + 1, "jobs", "old", True),
    ]
    assert find_violations(machine.state.view()) == []
    assert as_rejection(machine.apply(DeleteJob("cart"))).reason == "conflict", "it is referred to"


@pytest.mark.parametrize(
    ("last", "reason", "message"),
    [
        (PutJob("web", b"\x80", {}, 99), "conflict", "operation 5: job web is at revision 1, not"),
        (DeleteJob("web"), "conflict", "operation 5: job web is used by"),
        (DeleteJob("ghost"), "not_found", "operation 5: job ghost does not exist"),
        (PutJob("../x", b"\x80", {}), "invalid", "operation 5: job name"),
        (PutIngress("i", {**SPEC, "job": "ghost"}), "invalid", "operation 5: ingress i: job ghost"),
        ([0, ["jobs", "web", 2]], "conflict", "operation 5: job web is at revision 1, not at 2"),
        ([0, ["jobs", "web", 0]], "conflict", "operation 5: job web already exists"),
        ([0, ["jobs", "web", None]], "invalid", "operation 5: an expectation must be"),
        ([0, ["keyring", "keyring", 1]], "invalid", "operation 5: an expectation must be"),
        (PutJob("cart", b"\x80", {}), "invalid", "operation 5: job cart is written twice"),
        ([0, ["jobs", "cart", 1]], "invalid", "operation 5: job cart is written by this"),
        (PutKeyring(b"x"), "invalid", "operation 5: a command of kind 15 cannot be part"),
        (PutPolicy("p", []), "invalid", "operation 5: a command of kind 5 cannot be part"),
        (AppendMetrics([]), "invalid", "operation 5: a command of kind 13 cannot be part"),
        (Transaction([]), "invalid", "operation 5: a command of kind 17 cannot be part"),
        ([1], "invalid", "operation 5: an operation must be a kind and a list"),
        (["1", []], "invalid", "operation 5: a command of kind '1' cannot be part"),
    ],
)
def test_rejected_transaction_leaves_no_trace(
    machine: Machine, last: Command | list[Any], reason: str, message: str
) -> None:
    before = machine.capture_state()
    outcome = as_rejection(
        machine.transact(
            PutJob("cart", b"\x80", {}),
            PutIngress("cart", {**SPEC, "path": "/cart", "job": "cart"}),
            DeleteIngress("shop"),
            DeleteJob("old"),
            last,
        )
        if not isinstance(last, DeleteJob) or last.name != "web"
        else machine.transact(
            PutJob("cart", b"\x80", {}),
            PutIngress("cart", {**SPEC, "path": "/cart", "job": "cart"}),
            PutJob("web", b"\x81\xa1a\x01", {}),
            DeleteJob("old"),
            last,
        )
    )
    assert outcome.reason == reason
    assert outcome.message.startswith(message)
    assert machine.capture_state() == before
    assert find_violations(machine.state.view()) == []
    assert isinstance(machine.apply(DeleteIngress("shop")), Applied)
    assert isinstance(machine.apply(DeleteJob("web")), Applied)


def test_expectations_match_existing_and_missing_rows(machine: Machine) -> None:
    outcome = machine.transact(
        [0, ["jobs", "web", 1]], [0, ["secrets", "db", 0]], PutJob("cart", b"\x80", {}, 0)
    )
    assert isinstance(outcome, Applied)


@pytest.mark.parametrize("operations", [[], None, {}, [[]], [None], [[1, {}]], "x"])
def test_malformed_transaction_is_rejected(machine: Machine, operations: Any) -> None:
    before = machine.capture_state()
    assert as_rejection(machine.apply(Transaction(operations))).reason == "invalid"
    assert machine.capture_state() == before


@pytest.mark.parametrize("more", [0, 1])
def test_number_of_operations_is_limited(machine: Machine, more: int) -> None:
    count = limits.TRANSACTION_OPERATIONS + more
    outcome = machine.transact(*(PutJob(f"job-{n}", b"\x80", {}) for n in range(count)))
    if more:
        assert as_rejection(outcome).reason == "too_large"
    else:
        assert isinstance(outcome, Applied)
    assert machine.state.count("jobs") == 2 + (0 if more else count)


def test_transaction_over_the_row_limit_has_no_effect(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "ROWS", 5)
    before = machine.capture_state()
    outcome = machine.transact(*(PutJob(f"job-{n}", b"\x80", {}) for n in range(3)))
    assert as_rejection(outcome).reason == "too_large"
    assert machine.capture_state() == before
    assert isinstance(
        machine.transact(*(PutJob(f"job-{n}", b"\x80", {}) for n in range(2))), Applied
    )


def test_operation_round_trips_to_its_command() -> None:
    """Permission checks rely on this before anything is proposed."""
    for command in (PutJob("web", b"\x80", {"a": "b"}, 3), DeleteJob("web"), DeleteIngress("i", 2)):
        assert from_operation(to_operation(command)) == command
