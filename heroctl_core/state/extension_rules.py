"""The rules for extension calls and for restored rows. See extensions.py.

If the log carries a call instead of its effects, every node runs it, also during replay. The code
must then be deterministic and cannot return a Reply, and an exception stops every node. A node
needs the extension to restart with such a call in its log, and an offline save stops before it.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import nullcontext
from functools import partial
from typing import Any

from .. import limits
from ..errors import REJECT_REASONS, StateDefect
from .commands import CommitEffects, StageChanges
from .compatibility import EFFECTS_VERSION
from .effects import digest_row
from .extensions import (
    PREFIX,
    CallRules,
    CallStamp,
    Extension,
    Refusal,
    is_application_table,
    is_extension_name,
    run_extension,
)
from .rows import RuleViolation, StateRows, check_row_size_within_limit, quote_field, require_text
from .tables import Table
from .validation import INT_MAX


def call_extension(rows: StateRows, body: list[Any]) -> None:
    """Call an extension and write its changes. The body is [name, version, payload]."""
    name, version, payload = body
    if type(name) is not str or not is_extension_name(name):
        raise RuleViolation("invalid", "a call must name an extension")
    if type(version) is not int or version < 1 or type(payload) is not bytes:
        raise RuleViolation("invalid", f"a call of extension {name} must be a version and bytes")
    is_old = rows.command_version < EFFECTS_VERSION
    schema = CommitEffects.since_schema if is_old else StageChanges.since_schema
    rows.old_calls[schema] = rows.old_calls.get(schema, 0) + 1
    result = _run_extension_or_halt(
        _require_registered_extension(rows, name, version), rows, payload, version
    )
    if isinstance(result, Refusal):
        raise convert_refusal(result)
    _write_extension_changes(rows, name, version, result)


def commit_effects(rows: StateRows, body: list[Any]) -> None:
    """Write the changes of a call whose conditions are met. No user code runs here."""
    effects = CommitEffects(*body)
    if effects.refusal is not None:
        raise convert_refusal(Refusal(*effects.refusal))
    _write_extension_changes(rows, effects.name, effects.version, dict(effects.changes))


def restore_row(rows: StateRows, body: list[Any]) -> None:
    """Write a row from a backup. The body is [name, version, key, row, digest]."""
    name, version, key, row, digest = body
    if type(name) is not str or not is_application_table(section := PREFIX + name):
        raise RuleViolation("invalid", "only the rows of a service's extension can be restored")
    if type(version) is not int or not 1 <= version <= INT_MAX:
        raise RuleViolation("invalid", f"the version of extension {name} must be positive")
    require_text(f"a key of extension {name}", key)
    _check_row(name, key, row)
    table = rows.tables.get(section) or Table(section)
    if table.count and table.version not in (0, version):
        raise RuleViolation(
            "invalid",
            f"version {version} of extension {name} wrote this row, but its table has version "
            f"{table.version}; use a backup of that version, or restore the whole state",
        )
    if digest is not None and digest != (digest_row(table.get(key)) or b""):
        change = "has changed since it was read" if digest else "already exists"
        raise RuleViolation("conflict", f"{section} {key} {change}")
    _write_extension_changes(rows, name, version, {key: row})


def _write_extension_changes(
    rows: StateRows, name: str, version: int, changes: Mapping[str, bytes | None]
) -> None:
    _check_keys(name, changes)
    table = rows.tables.get(section := PREFIX + name)
    if table is None:  # This node has not registered the extension.
        table = rows.tables[section] = Table(section)
    newest_version = max(version, table.version) if table.count else version
    is_in_transaction = rows.undo is not None
    with nullcontext() if is_in_transaction else rows.rollback_on_error():
        assert rows.undo is not None
        rows.undo.append(partial(setattr, table, "version", table.version))
        rows.committed.preserve_totals(section)
        table.version = newest_version
        # The order of events must not depend on the extension's iteration order.
        for key, row in sorted(changes.items()):
            if row is not None:
                _check_row(name, key, row)
                rows.put(section, key, row)
            elif table.get(key) is not None:
                rows.delete(section, key)


def check_changes(name: str, changes: Mapping[str, bytes | None]) -> None:
    """Raise RuleViolation unless the changes that `apply` returned can be stored."""
    _check_keys(name, changes)
    for key, row in changes.items():
        if row is not None:
            _check_row(name, key, row)


def _check_keys(name: str, changes: Mapping[str, object]) -> None:
    if len(changes) > limits.TRANSACTION_OPERATIONS:
        raise RuleViolation(
            "too_large",
            f"extension {name} changes {len(changes)} rows at once, the limit is "
            f"{limits.TRANSACTION_OPERATIONS}",
        )
    for key in changes:
        require_text(f"a key of extension {name}", key)


def _check_row(name: str, key: str, row: object) -> None:
    if type(row) is not bytes:
        raise RuleViolation("invalid", f"extension {name} returned a non-bytes value for {key}")
    check_row_size_within_limit(PREFIX + name, key, row)


def convert_refusal(refusal: Refusal) -> RuleViolation:
    """Convert an extension's refusal to a RuleViolation that holds only plain strings."""
    reason = next((known for known in REJECT_REASONS if known == refusal.reason), "invalid")
    try:
        return RuleViolation(reason, str(refusal.message))
    except (RecursionError, ValueError):  # The message is a deep or huge value, not text.
        return RuleViolation(reason, quote_field(refusal.message))


def _require_registered_extension(rows: StateRows, name: str, version: int) -> Extension:
    extension = rows.extensions.get(name)
    if extension is None or extension.version < version:
        problem = "is not registered" if extension is None else f"has version {extension.version}"
        raise StateDefect(
            f"a command needs extension {name} version {version}, which {problem} on this node",
            hint=f"open the node with it: ControlPlane.open(..., extensions=[{name}])",
        )
    return extension


def _run_extension_or_halt(
    extension: Extension, rows: StateRows, payload: bytes, version: int
) -> dict[str, bytes | None] | Refusal:
    stamp = CallStamp(rows.revision + 1, rows.time_ms, version)
    table = rows.tables[extension.section]
    is_old = rows.command_version < EFFECTS_VERSION
    rules = CallRules.RELEASE_0_6 if is_old else CallRules.RELEASE_0_7
    try:
        return run_extension(extension, table.current_rows(), payload, stamp, rules)[0]
    except Exception as error:
        raise StateDefect(
            f"extension {extension.name} failed at revision {stamp.revision}: {error!r}",
            hint="no node can continue: restart all nodes with an apply() that handles this call",
        ) from error
