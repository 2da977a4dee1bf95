"""The writes of the scenario, and how the Python API makes them."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from heroctl_core import CallStamp, Client, ControlPlane, Refusal, TypedExtension
from heroctl_core.errors import Conflict, NodeFault, NotApplied, OutcomeUnknown, Unreachable

SETTINGS: Final = "settings"
EXTENSION: Final = "extension"
# The errors of a node that starts, is killed, or cannot reach its bucket.
UNANSWERED: Final = (NotApplied, OutcomeUnknown, Unreachable, NodeFault)


class Outcome(StrEnum):
    """What the caller of a write has learned."""

    APPLIED = "applied"
    EXISTS = "exists"  # The node has refused to create a row, because it exists already.
    UNKNOWN = "unknown"


@dataclass(frozen=True, slots=True)
class Operation:
    """A write of one row. No two writes have the same `value`, and None deletes the row."""

    table: str
    key: str
    value: int | None
    is_creation: bool
    request_id: str


def _apply_to_rows(
    rows: Mapping[str, int], operation: Operation, _: CallStamp
) -> dict[str, int | None] | Refusal:
    if operation.is_creation and operation.key in rows:
        return Refusal("conflict", "it exists already")
    return {operation.key: operation.value}


ROWS: Final = TypedExtension("rows", _apply_to_rows, command_type=Operation, row_type=int)


def call_api(cp: ControlPlane | Client, operation: Operation) -> Outcome:
    """Make a write. Raise any error that neither a kill nor an outage explains."""
    request_id = operation.request_id
    try:
        if operation.table == EXTENSION:
            ROWS.bind(cp).call(operation, request_id=request_id)
        elif operation.value is None:
            cp.settings.delete(operation.key, request_id=request_id)
        else:
            expect = 0 if operation.is_creation else None
            cp.settings.put(operation.key, operation.value, expect=expect, request_id=request_id)
    except Conflict:
        return Outcome.EXISTS
    except UNANSWERED:
        return Outcome.UNKNOWN
    return Outcome.APPLIED


def read_rows(client: Client, *, has_extension: bool) -> dict[tuple[str, str], int]:
    """Return the value of every row, by its table and key."""
    rows = {(SETTINGS, setting.name): setting.value for setting in client.settings.list()}
    if has_extension:
        rows |= {(EXTENSION, key): value for key, value in ROWS.bind(client).to_dict().items()}
    return rows
