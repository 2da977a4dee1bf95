"""A catalogue over the in-memory replicator, with the real keyring and a manual clock."""

from __future__ import annotations

import pytest

from heroctl_core.crypto.sealed import Keyring
from heroctl_core.services.catalogue import Catalogue
from heroctl_core.state.extensions import CallStamp, Changes, Extension, Refusal
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.table_view import TableView
from tests.harness.clock import ManualClock
from tests.harness.in_memory.replicator import InMemoryReplicator


@pytest.fixture
def clock() -> ManualClock:
    return ManualClock()


def apply_flag(_rows: TableView, payload: bytes, _stamp: CallStamp) -> Changes | Refusal:
    """Store a flag for `NAME=STATE` or delete it for `NAME=`. The name `oops` simulates a bug."""
    name, _, state = payload.decode().partition("=")
    if name == "oops":
        return None  # type: ignore[return-value]
    if not name:
        return Refusal("invalid", "a flag needs a name")
    return {name: state.encode() or None}


FLAGS = Extension("flags", apply_flag)


@pytest.fixture
def replicator(clock: ManualClock) -> InMemoryReplicator:
    machine = StateMachine()
    machine.register([FLAGS])
    return InMemoryReplicator(clock, machine)


@pytest.fixture
def catalogue(replicator: InMemoryReplicator, clock: ManualClock) -> Catalogue:
    keyring = Keyring.create()
    return Catalogue(replicator, lambda: keyring, deadline_s=0.05, extensions=[FLAGS])
