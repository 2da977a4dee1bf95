"""Collect every read of a state machine that a thread other than the apply thread may make.

tests/property/test_isolation.py checks that these reads are unchanged after each table write inside
any command. tests/unit/state/test_isolation.py repeats that at every line of a command, and
interrupts a read at every bytecode. tests/e2e/library/test_isolation.py runs real reader threads
against rejected transactions, fenced writes and policy changes, with a switch interval of one
microsecond.
"""

from __future__ import annotations

from collections.abc import Collection

from heroctl_core.state.machine import StateMachine
from heroctl_core.state.tables import STAGED

Address = tuple[str, str]  # table and key


def list_addresses(machine: StateMachine) -> set[Address]:
    """Return the address of each row that a reader can ask for."""
    return {(kind, key) for kind, key, _ in machine.view().rows() if not kind.startswith(STAGED)}


def read_as_another_thread(
    machine: StateMachine, addresses: Collection[Address]
) -> dict[object, object]:
    """Return the results of the thread-safe reads of these rows and their tables."""
    results: dict[object, object] = {address: machine.get(*address) for address in addresses}
    for kind in {kind for kind, _ in addresses}:
        results["count", kind] = machine.count(kind)
        results["fingerprint", kind] = machine.fingerprint(kind)
        results["version", kind] = machine.get_extension_version(kind)
    results["revision"] = machine.revision
    results["epoch"] = machine.epoch
    results["paused"] = machine.is_paused
    return results
