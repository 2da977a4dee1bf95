"""Estimate whether a write grows the state, so that a full cluster can accept those that do not.

The node that receives a write decides this from its own rows, before the write enters the log.
Applying a command never depends on it, so members with different limits or releases cannot diverge.

Only what the caller stores counts. A row's history and metadata do not, because they are bounded,
and because the history would make even a shrinking write grow.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from ..base.codec import pack, unpack
from ..base.kinds import KINDS
from .command_kinds import KINDS as COMMANDS
from .commands import (
    ROW_COMMANDS,
    ClaimIngress,
    Command,
    Deletion,
    PutIngress,
    PutJob,
    PutJobStatus,
    PutSecretValue,
    PutSetting,
    PutTask,
    RestoreRow,
    Reversion,
    Transaction,
)
from .extensions import PREFIX
from .names import RESTORE_TEST_JOB

GetRow = Callable[[str, str], bytes | None]  # Returns the row for a table and a key.
Operation = list[Any]  # kind, body

_OWN_SETTINGS: Final = "heroctl/"  # allocations, drains, proxies and what agents run
_RESTART_VARIABLE: Final = "HEROCTL_RESTARTED_AT"  # `heroctl job restart` sets it to the time.
_RESTART_STAMP_CHARACTERS: Final = 32
_TABLES: Final = {command: kind.table for command, kind in ROW_COMMANDS.items()} | {
    ClaimIngress: KINDS["ingress"].table,
    PutSecretValue: KINDS["secret"].table,
}
_ROUTE_KINDS: Final = (PutIngress.kind, ClaimIngress.kind)
# No row has shorter metadata, so replacing a row with an equal one under a new name is not growth.
_SHORTEST_METADATA: Final = {
    "created_ms": 2**32,
    "created_revision": 1,
    "modified_ms": 2**32,
    "revision": 1,
    "version": 1,
}


def estimate_growth_bytes(kind: int, body: list[Any], get_row: GetRow) -> int:
    """Return the bytes that a validated command adds to the state, or removes if negative.

    The result is 0 for a command that a full cluster needs for its own work or its recovery, or
    that has a limit of its own. For an extension call, use `estimate_changes_growth_bytes`.
    """
    if kind == Transaction.kind:
        return sum(estimate_growth_bytes(part, fields, get_row) for part, fields in body[0])
    command = COMMANDS.get(kind)
    if command is PutJobStatus:
        return _estimate_status_growth_bytes(body[1], get_row(KINDS["job"].table, body[0]))
    if command is RestoreRow:
        return estimate_changes_growth_bytes([body[2:4]], partial(get_row, PREFIX + body[0]))
    # A reversion writes a version that the row already holds.
    if command is None or command not in _TABLES or issubclass(command, Reversion):
        return 0
    row = get_row(_TABLES[command], body[0])
    if issubclass(command, Deletion):
        return -len(row or b"")
    if _is_own_write(command, body[0], exists=row is not None):
        return 0
    fields = _extract_fields(command, body)
    if row is None:
        return len(pack(fields | _SHORTEST_METADATA))
    stored = unpack(row)
    previous = {name: stored.get(name) for name in fields}
    return _measure_fields(command, fields) - _measure_fields(command, previous)


def estimate_changes_growth_bytes(
    changes: Iterable[Sequence[Any]], get_row: Callable[[str], bytes | None]
) -> int:
    """Return the bytes that an extension's changes, each a key and a row or None, add."""

    def measure(row: bytes | None) -> int:
        return 0 if row is None else 1 + len(row)  # An empty row takes memory too.

    return sum(measure(row) - measure(get_row(key)) for key, row in changes)


def move_new_rows_last(
    operations: list[Operation], get_row: GetRow, free_rows: int
) -> list[Operation]:
    """Reorder a transaction whose new rows fit only after its deletions, or return it unchanged.

    The state machine checks the row limit at each new row. Operations with an ingress route keep
    their order, because the route depends on the jobs that exist at that point. So do those that
    cannot fit in any order, because the rejection identifies an operation by its position.
    """
    new: list[Operation] = []
    others: list[Operation] = []
    deleted_rows = 0
    for operation in operations:
        kind, body = operation
        if kind in _ROUTE_KINDS:
            return operations
        command = COMMANDS.get(kind)
        is_new = False
        if command is not None and command in _TABLES:
            exists = get_row(_TABLES[command], body[0]) is not None
            if issubclass(command, Deletion):
                deleted_rows += int(exists)
            else:
                is_new = not exists
        (new if is_new else others).append(operation)
    return others + new if free_rows < len(new) <= free_rows + deleted_rows else operations


def _is_own_write(command: type[Command], name: str, *, exists: bool) -> bool:
    """Check whether HeroCtl, rather than the caller, chooses the content of a row."""
    if command is PutTask:
        return exists  # Pausing or triggering a task adds a few bytes to its record.
    if command is PutSetting:
        return name.startswith(_OWN_SETTINGS)
    return command is PutJob and name == RESTORE_TEST_JOB


def _extract_fields(command: type[Command], body: list[Any]) -> dict[str, Any]:
    if command.kind in _ROUTE_KINDS:
        return dict(body[1])
    fields = zip(command.__match_args__, body, strict=True)
    return {name: value for name, value in fields if name not in ("name", "expect")}


def _measure_fields(command: type[Command], fields: dict[str, Any]) -> int:
    if command is PutJob and (spec := _decode_spec(fields["spec"])) is not None:
        return len(pack(fields | {"spec": _omit_routine_keys(spec)}))
    return len(pack(fields))


def _omit_routine_keys(spec: dict[str, Any]) -> dict[str, Any]:
    """Return a job's spec without the short values that scaling and restarting set.

    The first restart of a job adds a key, as does scaling one that has the default `replicas`. A
    full cluster would otherwise refuse both.
    """
    spec = dict(spec)
    if type(spec.get("replicas")) is int:
        del spec["replicas"]
    env = spec.get("env", {})
    if type(env) is dict:
        spec["env"] = dict(env)
        stamp = env.get(_RESTART_VARIABLE)
        if type(stamp) is str and len(stamp) <= _RESTART_STAMP_CHARACTERS:
            del spec["env"][_RESTART_VARIABLE]
    return spec


def _estimate_status_growth_bytes(status: bytes, row: bytes | None) -> int:
    if row is None:
        return 0
    stored = unpack(row)
    spec = _decode_spec(stored["spec"]) or {}
    if spec.get("run_by") == "heroctl":  # The scheduler must keep reporting.
        return 0
    return len(status) - len(stored.get("status", b""))


def _decode_spec(data: bytes) -> dict[str, Any] | None:
    with suppress(ValueError):
        if type(spec := unpack(data)) is dict:
            return spec
    return None
