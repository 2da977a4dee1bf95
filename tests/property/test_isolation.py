"""After each table write inside any command, every read of another thread is unchanged."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from heroctl_core.state.commands import Transaction
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Stamp
from heroctl_core.state.tables import STAGED, Table
from tests.harness.example_counts import scale_examples
from tests.harness.isolation import Address, list_addresses, read_as_another_thread
from tests.harness.samples.command_strategies import commands
from tests.harness.samples.notes_extension import make_machine_with_notes


@contextmanager
def call_after_table_writes(callback: Callable[[Table, str], None]) -> Iterator[None]:
    """Pass the table and the key to `callback` after each write, including one that undoes."""

    def wrap(write: Callable[..., object]) -> Callable[..., object]:
        def write_and_report(table: Table, key: str, *row: bytes) -> object:
            result = write(table, key, *row)
            callback(table, key)
            return result

        return write_and_report

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Table, "put", wrap(Table.put))
        patch.setattr(Table, "delete", wrap(Table.delete))
        yield


def check_reads_are_unchanged(
    machine: StateMachine, unchanged: StateMachine, addresses: set[Address], table: Table, key: str
) -> None:
    if not table.kind.startswith(STAGED):
        addresses.add((table.kind, key))
        assert machine.copy_rows(table.kind) == dict(unchanged.view().items(table.kind))
    expected = read_as_another_thread(unchanged, addresses)
    assert read_as_another_thread(machine, addresses) == expected


@pytest.mark.slow
@settings(max_examples=scale_examples(50))
@given(st.lists(commands() | commands(kinds=(Transaction.kind,)), min_size=10, max_size=40))
def test_reads_show_no_unfinished_command(history: list[tuple[bytes, Stamp]]) -> None:
    machine = make_machine_with_notes()
    previous = make_machine_with_notes()  # It applies each command only afterwards.
    for command, stamp in history:
        addresses = list_addresses(previous)
        check = partial(check_reads_are_unchanged, machine, previous, addresses)
        with call_after_table_writes(check):
            machine.apply(command, stamp)
        previous.apply(command, stamp)
        view = machine.view()
        assert (machine.revision, machine.epoch) == (view.revision, view.epoch)
        for kind, key in addresses | list_addresses(machine):
            assert machine.get(kind, key) == view.get(kind, key)
            assert machine.fingerprint(kind) == view.fingerprint(kind)
