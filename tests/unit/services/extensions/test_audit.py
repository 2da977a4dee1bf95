"""The audit log names the rows that a call has changed, to readers who may list them."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest

from heroctl_core import Denied, TypedExtension
from heroctl_core.crypto.sealed import Keyring
from heroctl_core.services.access_control.authorization import Rule
from heroctl_core.services.audit import verify_chain
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.compatibility import PREVIOUS_RELEASE_SCHEMA
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator
from tests.harness.watches import actor

TENANTS: TypedExtension[Any, Any] = TypedExtension("tenants", lambda _rows, changes, _: changes)
AUDIT = Rule("operator", "audit", ("read",))


@pytest.fixture
def raft(clock: ManualClock) -> InMemoryReplicator:
    replicator = InMemoryReplicator(clock)
    replicator.machine.register([TENANTS])
    return replicator


@pytest.fixture
def cp(raft: InMemoryReplicator) -> Iterator[Catalogue]:
    catalogue = Catalogue(raft, Keyring.create, extensions=[TENANTS])
    yield catalogue
    catalogue.calls.close()


def call(cp: Catalogue, changes: dict[str, Any]) -> None:
    cp.extensions["tenants"].call(TENANTS.encode_command(changes))


def test_record_lists_only_the_rows_that_changed(cp: Catalogue) -> None:
    call(cp, {"acme": 1, "eu/a b": 2})
    call(cp, {"acme": None, "absent": None})
    call(cp, {})
    assert [record.what for record in cp.audit.list()] == [
        ("call extension tenants", "put ext-tenants acme", "put ext-tenants eu/a b"),
        ("call extension tenants", "delete ext-tenants acme"),
        ("call extension tenants",),
    ]


@pytest.mark.parametrize(
    "rules",
    [
        [Rule("extension", "other", ("list",)), Rule("extension", "tenants", ("write",))],
        [Rule("extension", "*", ("list",)), Rule("extension", "tenants", ("read",), "deny")],
    ],
)
def test_reader_who_may_not_list_the_rows_cannot_find_their_keys(
    cp: Catalogue, rules: list[Rule]
) -> None:
    auditor = actor(AUDIT, *rules)
    cp.transaction([cp.settings.put_command("a/b", 1)])
    assert verify_chain(cp.audit.chain(actor=auditor)) == 1
    call(cp, {"acme": 1})
    assert [record.what for record in cp.audit.list(actor=auditor)] == [
        ("put setting a/b",),
        ("call extension tenants", "put ext-tenants (hidden)"),
    ]
    assert cp.audit.list(contains="acme", actor=auditor) == []
    with pytest.raises(Denied, match="needs list on extension tenants"):
        cp.audit.chain(actor=auditor)


def test_reader_who_may_list_the_rows_sees_their_keys(cp: Catalogue) -> None:
    auditor = actor(AUDIT, Rule("extension", "tenants", ("list",)))
    call(cp, {"acme": 1})
    assert len(cp.audit.list(contains="acme", actor=auditor)) == 1
    assert verify_chain(cp.audit.chain(actor=auditor)) == 1


def test_rows_are_not_named_while_a_member_runs_the_previous_release(
    cp: Catalogue, raft: InMemoryReplicator, monkeypatch: pytest.MonkeyPatch
) -> None:
    status = replace(raft.status(), _schemas=(("old", PREVIOUS_RELEASE_SCHEMA),))
    monkeypatch.setattr(raft, "status", lambda: status)
    call(cp, {"acme": 1})
    assert [record.what for record in cp.audit.list()] == [("call extension tenants",)]
