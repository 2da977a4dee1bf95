"""Apply the command that writes the shared configuration, a single sealed row.

The row has no metadata, so a restore can carry it from one state to another unchanged.
config/shared.py defines its content.
"""

from __future__ import annotations

from hashlib import sha256
from typing import Any, Final

from .extensions import SHARED_CONFIG
from .rows import RuleViolation, StateRows, require_bytes, require_text
from .staging import get_active_restore

SHARED_CONFIG_KEY: Final = "shared"


def compute_row_digest(row: bytes | None) -> str:
    """Return the value of `PutSharedConfig.was` that expects `row`, or no row for None."""
    return "" if row is None else sha256(row).hexdigest()


def put_shared_config(rows: StateRows, body: list[Any]) -> None:
    """Write the shared configuration. The body is [name, sealed, was]."""
    name, sealed, was = body
    require_text("name", name)
    require_bytes("the shared configuration", sealed)
    # An online restore stages the row that it finds, so its commit would undo this write.
    if get_active_restore(rows) is not None:
        raise RuleViolation("conflict", "a restore into this cluster is in progress")
    if was not in (None, compute_row_digest(rows.tables[SHARED_CONFIG].get(SHARED_CONFIG_KEY))):
        raise RuleViolation("conflict", "the shared configuration was changed concurrently")
    rows.put(SHARED_CONFIG, SHARED_CONFIG_KEY, sealed)
