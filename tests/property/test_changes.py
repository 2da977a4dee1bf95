"""An older state plus the journaled changes equals the newer state."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from heroctl_core.state.events import TABLES_NOT_JOURNALED
from heroctl_core.state.journal import Journal
from heroctl_core.state.machine import StateMachine
from heroctl_core.state.outcome import Stamp
from heroctl_core.state.tables import STAGED
from tests.harness.samples.command_strategies import commands
from tests.harness.samples.notes_extension import make_machine_with_notes

histories = st.lists(st.lists(commands(), max_size=12), min_size=2, max_size=5)


def get_journaled_fingerprints(machine: StateMachine) -> dict[str, int]:
    found = machine.fingerprints().items()
    return {
        kind: p
        for kind, p in found
        if kind not in TABLES_NOT_JOURNALED and not kind.startswith(STAGED)
    }


@pytest.mark.slow
@given(histories)
def test_older_state_plus_changes_equals_newer_state(
    history: list[list[tuple[bytes, Stamp]]],
) -> None:
    """This covers key rotations, transactions and extensions. A restore resets the journal."""
    machine = make_machine_with_notes()
    machine.journal = Journal(0)
    rows: dict[tuple[str, str], bytes] = {}
    revision = 0
    for part in history:
        for command, stamp in part:
            machine.apply(command, stamp)
        if machine.journal.floor > revision:
            rows = {(kind, key): row for kind, key, row in machine.view().rows()}
        for _, kind, key, row, is_gone in machine.journal.read_after(revision).events:
            if is_gone:
                del rows[kind, key]
            else:
                rows[kind, key] = row
        revision = machine.revision
        built = StateMachine()
        built.load(
            sorted((*place, row) for place, row in rows.items()),
            revision=revision,
            epoch=1,
            time_ms=0,
        )
        assert get_journaled_fingerprints(built) == get_journaled_fingerprints(machine)
