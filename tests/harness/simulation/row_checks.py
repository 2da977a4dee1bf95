"""Check the audit record and the watch events of each command that a simulated node applies."""

from __future__ import annotations

from typing import NamedTuple

from heroctl_core.base.kinds import KINDS
from heroctl_core.state.audit import describe_action
from heroctl_core.state.machine import StateMachine

TABLE = "ext-sim"
SETTINGS = KINDS["setting"].table


class Contents(NamedTuple):
    """Everything that a command without a revision must leave as it is."""

    revision: int
    last_event_revision: int
    version: int
    rows: dict[str, bytes]
    settings_fingerprint: int


def read_contents(machine: StateMachine) -> Contents:
    """Read the live tables, in which a faulty rollback would show."""
    table = machine._rows.tables.get(TABLE)
    rows: dict[str, bytes] = {}
    for part in filter(None, table.parts if table else ()):  # This is much faster than `items`.
        rows |= part
    settings = machine._rows.tables.get(SETTINGS)
    return Contents(
        machine.revision,
        machine.history.last_revision,
        table.version if table and rows else 0,
        rows,
        0 if settings is None else settings.fingerprint,
    )


def find_row_violation(machine: StateMachine, before: Contents, *, names_rows: bool) -> str | None:
    """Compare the changes of the command that was just applied with its events and its record.

    Without `names_rows`, the record may also list no rows, as those of the previous release.
    """
    after = read_contents(machine)
    if after.revision == before.revision:
        return None if after == before else "a rejected or repeated command changed the state"
    events = [
        event for event in machine.history.read_after(before.revision, 1) if event[1] == TABLE
    ]
    rows = before.rows.copy()
    for _, _, key, row, is_deleted in events:
        if is_deleted:
            del rows[key]
        else:
            rows[key] = row
    if rows != after.rows:
        return "the watch events differ from the changed rows"
    watched = [f"{'delete' if event[4] else 'put'} {TABLE} {event[2]}" for event in events]
    _, _, revision, _, _, kind, subject, *_ = next(machine.audit.iter_newest_first())
    if revision != after.revision:
        return "a revision has no audit record"
    audited = [words for words in describe_action(kind, subject) if f" {TABLE} " in words]
    if audited != watched and (names_rows or audited):
        return f"the audit record has {audited}, but the watch has {watched}"
    return None
